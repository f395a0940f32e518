"""Set commands.

Read `sets`, then `set_operations`.
"""
