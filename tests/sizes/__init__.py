"""Large keys on real nodes with little memory: `python -m tests.sizes`."""
