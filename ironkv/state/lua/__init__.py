"""Lua sandbox for EVAL and FCALL. It reaches commands only through a `Caller`.

`interpreter` runs scripts in one Lua state, and `conversion` translates replies and results. The `.lua` files
build the sandbox inside that state. Each begins with its purpose.

See docs/decisions/0008-scripts.md.
"""
