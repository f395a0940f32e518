"""List commands.

Read `lists`, then `list_elements`.
"""
