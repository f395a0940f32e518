"""Forwarding: a follower passes to the leader what only the leader can do.

A request takes effect at most once, and gets its true reply through a change of leader, apart from the cases
that docs/reference/guarantees.md lists. A reply arrives only after this node has applied the write behind it.

Read `replication.messages`, `follower` with `runs`, `forwarder` with `forwarded_client` and `own_session`,
then `leader`. `handover` is for the clients of a node that loses the lead.
"""
