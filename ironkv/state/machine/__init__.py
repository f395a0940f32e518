"""The state machine: how a committed log entry changes the state, and which replies it gives.

Reading order
    items, entry_codec   what an entry consists of, and its bytes
    state_machine        applies one entry
    early_entries        refuses what a log has before its first feature level, if the result would differ
    application          applies one item; drafts use the same function
    change_recorder      makes the records of change feeds, and appends them at the end of the entry
    receipts             the part of an entry that keeps replies for a session
    shards/              the steps by which slots move, and the check that a write is for this shard
"""
