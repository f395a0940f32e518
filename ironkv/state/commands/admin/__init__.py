"""Commands for administration and monitoring.

These are the commands that need no node; `features.management` has the others. Read them in any order.
"""
