"""Change feeds in a running node: their cost for admission, and their status in INFO and the metrics."""
