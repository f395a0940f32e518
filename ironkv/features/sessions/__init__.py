"""Sessions: a follower or a proxy finds out what happened to its requests after the leader has changed.

Suppose that a proxy sends INCR a, and the leader dies before replying. Sending the INCR again might count
twice, and not sending it might lose it. So every replica keeps the reply, and the proxy asks the next leader.

A request of a session takes effect at most once, however often the leader changes. The sender learns the true
reply, or that the request has not happened, or in a few documented cases that the outcome is unknown.

docs/internals/sessions.md has a worked example, and docs/decisions/0032-sessions.md the reasons. Then read:
    state.tables.sessions    the terms, and what every replica keeps
    state.machine.receipts   how replies get into the log, and from there into that table
    sessions                 how the leader opens and closes sessions, and begins and resumes request groups
    commands                 the same as commands, for a proxy
    divided_group            what happens to a request group that is too long
"""
