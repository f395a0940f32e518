"""Cluster: shows the members and their roles in the forms that clients expect, and changes the members.

All these forms are derived from one `status.RaftStatus`, so they agree with each other. They show what this
node knows, without asking the leader, and may therefore be stale.

Read the files in this order:

    status     the state of Raft and of the members
    raft       RAFT, IronKV's own commands
    roles      ROLE, and the sections of INFO
    peers      the members as one master and its replicas, for the next three files
    topology   all shards, also on a node that is still loading
    cluster    CLUSTER, for clients of Redis Cluster
    sentinel   SENTINEL, for clients of Redis Sentinel
    discovery  the same for clients without a password
    standby    how far a standby lags behind
"""
