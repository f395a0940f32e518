"""Cluster: shows the members and their roles in the forms that clients expect, and changes the members.

All forms derive from one `status.RaftStatus`, so they agree. It is this node's knowledge, and may be stale.

Read in this order:
    status     the typed state of Raft and of the members
    raft       RAFT, IronKV's own commands
    roles      ROLE, and the sections of INFO
    peers      the members as one master and its replicas, for the next two
    cluster    CLUSTER, for clients of Redis Cluster
    sentinel   SENTINEL, for clients of Redis Sentinel
"""
