"""The members of the cluster: who they are, where they listen, and what they support.

Reading order
    membership         adds, promotes and removes members, one change at a time
    address_book       has the addresses of the members
    member_health      tracks which members are ready to serve clients
    feature_level      enables new kinds of log entries once all members support them
    relocation         moves a whole cluster to new addresses
    lineage            identifies this cluster's log, and the clusters that it was restored from

Of the other subpackages, this one may import `peers`, `writes` and `reads`.
"""
