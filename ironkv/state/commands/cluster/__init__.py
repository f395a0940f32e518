"""Commands about the cluster: the checks of RAFT's membership requests."""
