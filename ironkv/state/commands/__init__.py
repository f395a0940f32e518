"""Redis commands: the command table, and one handler for each command.

Guarantees
    A handler of a READ or WRITE gets the database, the arguments and a time, and nothing else from outside.
    So every replica computes the same result. It returns a plain value (`resp.replies`), or raises
    CommandError before its first change. A write is checked before it is logged.
    Every fact about a command is a field of its `Command` object.

Reading order
    table, traits     the `Command` class, and how the command of a request is looked up
    strings/strings   typical handlers; every other type has a module or a folder like this
    arguments         parsers that the handlers share, with Redis's error texts
    local             the commands that need their client or the node; `ironkv.features` serves them
    registry          imports all handlers, which fills the table
    key_specs, fills  which keys a request uses, and which it fills for blocked clients
    routing           which shards a request needs
    bulk              consecutive calls of one write command, applied together
    ordering          sorting that does not block the heartbeats
    costs/            the work and the memory of a request
    scripting/        EVAL and FCALL, and the effects that the log holds in their place
"""
