"""Forwarding: a follower passes to the leader what only the leader can do.

A client may send SET to any node. A follower sends the SET on, and returns the leader's reply. The hard part
is a leader that dies before replying: the follower must find out whether the write has happened.

A request takes effect at most once, and gets its true reply through a change of leader, apart from the cases
that docs/reference/failover.md lists. A reply reaches the client only after this node has applied the write
that the reply answers.

docs/internals/forwarding.md explains the terms, and follows a BLPOP through a failover. Then read:
    replication.messages   what the two nodes send to each other
    follower               which requests leave this node
    requests               the two kinds of requests: a command, and a whole transaction
    grouping               which requests travel together, as a request group
    forwarded_client       the state of a request group, and of the client that has sent it
    forwarder              sends a request group, passes on the replies, and follows the leader
    own_session            this node's session, which gives a ticket to each request group that writes
    leader                 the other end: a connection without a socket for each client
    former_leader          the clients of a node that has just lost the lead
"""
