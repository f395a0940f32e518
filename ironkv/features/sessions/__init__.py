"""Sessions: a follower or a proxy finds out what happened to its requests after the leader has changed.

A request of a session takes effect at most once, however often the leader changes. Its sender learns its true
reply, or that it has not happened, or in a few documented cases that its outcome is unknown.

Read `state.tables.sessions` and `state.machine.receipts`, then `runs` and `sessions` for the leader's part,
and `commands` for what a proxy sends. docs/decisions/0032-sessions.md has the reasons.
"""
