"""The commands for Lua scripts and functions, such as EVAL, FCALL, SCRIPT and FUNCTION.

Reading order
    eval                        EVAL and SCRIPT
    redis_call                  runs the commands that a script calls
    effects                     how the writes of a script are logged and applied
    fcall, function_libraries   FCALL and FUNCTION
    lua_state                   holds the node's Lua interpreter
"""
