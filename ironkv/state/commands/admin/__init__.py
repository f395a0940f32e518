"""Commands for administration and monitoring.

These are the commands that need no node; `features.admin` has the others. Read them in any order.
"""
