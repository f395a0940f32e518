"""The state machine: applies a committed log entry to the keyspace, and computes the replies for clients.

Reading order
    items, entry_codec   what a log entry contains, and how it is encoded
    state_machine        applies one entry: advances the time, removes expired keys, and calls the applier
    applier              runs the command handler of each write in an entry
    hooks                lets an optional module reject writes, or add writes of its own
    receipts             stores replies on every replica, so that a retry after a failover never writes twice
"""
