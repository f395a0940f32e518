"""Linearizable reads: how a node makes sure that its data is current before it answers.

A leader with a valid lease answers immediately (`Group.may_read`). Every other read waits here.

Reading order
    read_index        queues reads until a majority has confirmed the leader (Raft thesis §6.4)
    ticks             asks the leader to log the time before a follower shows a key as expired
    freshness_checks  tells whether this node may have missed a change of the ACL users
    startup_catch_up  tells whether a node that has just started is still missing entries

Of the other subpackages, this one may import `peers`.
"""
