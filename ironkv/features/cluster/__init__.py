"""Commands that show the cluster's members and their roles, and that add or remove members.

Clients can see the cluster as a Redis Cluster, as a master that Sentinels monitor, or through IronKV's own
RAFT commands. All these views are derived from one `status.RaftStatus`, so they agree with each other. They
show what this node knows without asking the leader, and can therefore be out of date.

Read the files in this order:

    status     collects the state of Raft and of the members
    raft       serves RAFT, IronKV's own commands
    joining    adds a new node that proves that it knows the cluster secret
    roles      serves ROLE, and the replication sections of INFO
    peers      presents the members as one master and its replicas, for the next three files
    topology   provides the list of all shards, even on a node that is still loading
    cluster    serves CLUSTER, for clients of Redis Cluster
    sentinel   serves SENTINEL, for clients of Redis Sentinel
    discovery  lets Sentinel clients find the leader without a password
    standby    measures how far a standby lags behind
"""
