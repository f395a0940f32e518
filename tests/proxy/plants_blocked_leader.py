"""Planted bugs in the wait for a leader that applies a long entry (`tools/mutate`)."""

from tests.mutation.plant import Plant

BLOCKED = ("tests/proxy/test_blocked_leader.py",)

PLANTS = (
    Plant(
        "blocked leader: a follower sees no outage",
        "replication/leadership/leader_watch.py",
        "reported_s, leader_blocked_s,",
        "reported_s,",
        BLOCKED,
    ),
    Plant(
        "frozen leader: the outage begins only when the follower gives that leader up",
        "replication/leadership/leader_watch.py",
        "leader_blocked_s, leader_silent_s), self.now_s",
        "leader_blocked_s), self.now_s",
        BLOCKED,
    ),
    Plant(
        "frozen leader: heartbeats behind a large message count as an outage",
        "replication/leadership/leader_watch.py",
        "leader_silent_s = 0.0  #",
        "pass  #",
        BLOCKED,
    ),
    Plant(
        "blocked leader: the proxy's failover timeout runs",
        "proxy/cluster/leader_tracker.py",
        "if changed.answer.commit_wait_s >= SLOW_COMMIT_S:",
        "if False:",
        BLOCKED,
    ),
    Plant(
        "blocked leader: the proxy closes the link of the write",
        "proxy/client/backend.py",
        "return has_writes and self.shard.is_in_outage and",
        "return False and",
        BLOCKED,
    ),
)
