"""Sessions let a follower or a proxy find out whether its writes took effect before a leader crashed.

Suppose that a proxy sends `INCR a`, and the leader crashes before it replies. Sending the INCR again might
increment twice, and not sending it might lose the write. So every replica stores the reply in the proxy's
*session*, which is part of the replicated state, and the proxy asks the next leader for it.

A request in a session takes effect at most once, however often the leader changes. The sender gets the true
reply, or learns that the request has not run, or, in a few documented cases, that the outcome is unknown. The
unit of all this is the *request group*: consecutive requests of one client that are sent together.

design/failover.md has a worked example and the reasons. Then
read:

    state.tables.sessions    defines the terms, and the data that every replica stores
    state.machine.receipts   gets replies into the log, and from there into that table
    sessions                 opens and closes sessions, and starts and resumes request groups on the leader
    commands                 offers the same operations to a proxy, as commands
    divided_group            handles a request group that is too long
"""
