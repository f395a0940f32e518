"""Shards on real processes. `python -m tests.modules.shards.campaign` runs the long checks."""
