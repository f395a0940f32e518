"""Shards on real processes. `python -m tests.shards` runs the long checks."""
