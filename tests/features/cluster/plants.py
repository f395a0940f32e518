"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import SHARDS, Plant

PLANTS = (
    Plant(
        "shards: after READONLY, a script that may write reads a stale state",
        "features/scripts/scripts.py",
        "if may_write and not self.server.reads.is_exact_for(client):",
        "if False:",
        ("tests/features/cluster/test_followers.py", SHARDS),
    ),
    Plant(
        "shards: a follower keeps its watches when it becomes the leader",
        "features/transactions/watched_keys.py",
        "group.events.role_changed.subscribe(self._invalidate_all)",
        "group.events.stepped_down.subscribe(self._invalidate_all)",
        ("tests/features/cluster/test_followers.py",),
    ),
    Plant(
        "join: the proof is not checked",
        "features/cluster/joining.py",
        "if not is_join_proof(self.group.links.identity.secrets, proof, challenge.number, request):",
        "if False:",
        ("tests/features/cluster/test_joining.py",),
    ),
    Plant(
        "join: a challenge can be used twice",
        "features/cluster/joining.py",
        "client.leave(_Challenge)",
        "client.state(_Challenge)",
        ("tests/features/cluster/test_joining.py",),
    ),
    Plant(
        "join: a challenge never expires",
        "features/cluster/joining.py",
        " or self.group.scheduler.monotonic_ms() > challenge.expires_ms",
        "",
        ("tests/features/cluster/test_joining.py",),
    ),
    Plant(
        "join: the proof does not cover the address",
        "replication/peers/secret.py",
        "challenge, tuple(request)))",
        "challenge, tuple(request[:2])))",
        ("tests/features/cluster/test_joining.py",),
    ),
    Plant(
        "join: a new node displaces a member",
        "replication/members/membership.py",
        'if what == b"JOIN" and other == node',
        "if False and other == node",
        ("tests/features/cluster/test_joining.py",),
    ),
    Plant(
        "join: a node joins without the password of the settings",
        "features/cluster/joining.py",
        "if not (client.authenticated or self._accounts.is_setting_overridden):",
        "if False:",
        ("tests/features/cluster/test_joining.py",),
    ),
    Plant(
        "join: a new node serves clients before it has the users",
        "replication/reads/startup_catch_up.py",
        "self._has_just_joined() or ",
        "",
        ("tests/features/cluster/test_joining.py",),
    ),
    Plant(
        "join: a revoked user changes the members through a follower that lags",
        "features/cluster/raft.py",
        "if not self._must_catch_up(client):",
        "if True:",
        ("tests/features/cluster/test_joining.py",),
    ),
    Plant(
        "join: a user's attempts fill the audit log",
        "features/audit/audit.py",
        "if is_for_anybody and results",
        "if not user and results",
        ("tests/features/cluster/test_joining.py",),
    ),
)
