"""The Lua sandbox in which EVAL and FCALL run. It knows nothing about commands, except through a `Caller`.

`interpreter` runs the scripts, and `conversion` translates between Redis replies and Lua values. `varargs`
rewrites the functions that would overflow Lua's stack. The `.lua` files set up the sandbox and its libraries
inside Lua, and each begins with a description.

See design/requests.md.
"""
