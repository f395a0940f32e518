"""Sorted set commands.

Read `sorted_sets`, then `ranges` and `set_operations`.
"""
