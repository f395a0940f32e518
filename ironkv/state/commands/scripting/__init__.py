"""Script and function commands.

Read `eval`, then `redis_call` (a script's commands) and `effects` (what the log holds in its place).
`fcall` and `function_libraries` do the same for functions. `lua_state` holds the interpreter of a node.
"""
