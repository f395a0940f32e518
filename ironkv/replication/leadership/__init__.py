"""Leadership transfers, and what clients and operators are told about the leader.

Elections belong to the Raft core. This package decides when a leader hands over without having failed.

Reading order
    requested_transfer  carries out a transfer, and holds back writes until there is a new leader
    automatic_transfer  starts a transfer to a preferred node, or away from an unhealthy leader
    stall_meter         measures how much of the time this node's process stands still
    transferred_terms   remembers which leaders have handed over, as opposed to being lost
    survived_terms      adds the leaders that have only stepped down
    leader_watch        tells an outage from a fault of this node, and runs the failover timeout
    redirects           builds the errors that lead clients to the leader
    no_leader_warning   logs why the node has had no leader for a long time

Of the other subpackages, this one may import `peers` and `members`.
"""
