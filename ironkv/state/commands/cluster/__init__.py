"""Commands about the cluster: the writes of SHARDS, and the checks of RAFT's membership requests."""
