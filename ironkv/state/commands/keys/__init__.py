"""Commands for keys of any type.

Read `keys` and `expire` first. Each other module adds one family of commands.
"""
