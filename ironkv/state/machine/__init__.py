"""The state machine: how a committed log entry changes the state, and which replies result.

Reading order
    items, entry_codec   what an entry contains, and how it is encoded
    state_machine        applies one entry: sets the time, expires keys, and calls the applier
    applier              applies the writes of an entry, both to the real keyspace and to drafts
    hooks                how a module rejects writes, or adds writes of its own
    receipts             stores replies in a session, so that a retry after a failover does not write twice
"""
