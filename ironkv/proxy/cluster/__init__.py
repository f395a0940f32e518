"""What the proxy knows about the cluster. All clients of the proxy share it.

Reading order
    known_shards    follows the map of the shards; a cluster without shards counts as one shard
    routing_table   says which shard owns each hash slot in one version of that map
    shard           has the leader of one shard, and the proxy's session there
    leader_tracker  finds the leader
    session         gives each request group a lane and a number
    node_watch      tells the subscribers when a node fails, lags, or becomes the leader
    link            is a connection to a node
    link_queue      lets new links take turns, the most urgent ones first

This package may import the files at the top of `proxy`, but neither `client` nor `program`.
"""
