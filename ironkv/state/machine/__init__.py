"""The state machine: how a committed log entry changes the state, and which replies it gives.

Reading order
    items, entry_codec   what an entry consists of, and its bytes
    state_machine        applies one entry
    applier              applies the items of an entry; drafts use the same function
    hooks                how a module refuses writes, or adds its own
    receipts             the part of an entry that keeps replies for a session
"""
