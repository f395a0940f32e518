"""Forwarding: a follower passes to the leader what only the leader can do.

A request that may have happened is never sent twice, and a reply arrives only after this node has applied the
write behind it.

Read `replication.messages`, `follower` with `forwarded_client` and `runs`, then `leader`.
"""
