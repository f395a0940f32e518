"""Forwarding: a follower passes to the leader what only the leader can do.

A request takes effect at most once, and gets its true reply through a change of leader, apart from the cases
that docs/reference/guarantees.md lists. A reply arrives only after this node has applied the write behind it.

docs/internals/forwarding.md follows a BLPOP through a failover. Then read:
    replication.messages   what the two nodes send to each other
    follower               which requests leave this node
    requests               the two kinds of them: a command, and a whole transaction
    grouping               which of them travel together, as a request group
    forwarded_client       the state of a request group, and of its client
    forwarder              sends a group, passes on its replies, and follows the leader
    own_session            this node's session, which gives each group that writes a ticket
    leader                 the other end: a connection without a socket for each client
    handover               the clients of a node that has just lost the lead
"""
