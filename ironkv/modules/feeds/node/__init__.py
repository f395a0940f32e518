"""Change feeds in a running node: the cost that they add to writes, and their status in INFO and metrics."""
