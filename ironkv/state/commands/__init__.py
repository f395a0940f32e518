"""The Redis commands: a table that describes every command, and one handler function for each.

The handler of a read or write gets only the database, the arguments and the current time. So every replica
computes the same result. A handler returns its reply as a plain value (`resp.replies`), or raises
CommandError before it has changed anything. The leader checks the arguments of a write before it logs the
write.

Reading order
    table, traits     the `Command` class, which holds every fact about a command, and the command lookup
    strings/strings   typical handlers; each other data type has a similar module or folder
    arguments         parsers that the handlers share, with Redis's error messages
    local             declares the commands that need the connection or the node, such as PING and INFO
    registry          imports all handlers, which fills the table
    key_specs, fills  which keys a request uses, and which blocked clients it may wake
    routing           which shards a request must be sent to
    bulk              applies consecutive calls of one write command together, for speed
    ordering          sorts large collections without blocking the heartbeats
    costs/            estimates and measures the CPU time and the memory of a request
    scripting/        EVAL and FCALL, and how the writes of a script are logged
"""
