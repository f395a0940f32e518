"""Questions to the source and its Sentinels, which both the leader and the tools ask."""
