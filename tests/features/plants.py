"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import SHARDS, Plant

SIZE_LIMITS = ("tests/features/test_size_limits.py",)

PLANTS = (
    Plant(
        "health: a follower that stores nothing looks healthy",
        "features/health/recent.py",
        "self._behind_s(each.match)",
        "0",
        ("tests/features/test_health.py",),
    ),
    Plant(
        "U3: a rate limit refuses MULTI",
        "state/commands/local.py",
        '"+restores_connection +always_admitted"',
        '"+restores_connection"',
        ("tests/features/test_connection_restore.py",),
    ),
    Plant(
        "V2: libraries have no limit in total",
        "state/commands/scripting/function_libraries.py",
        "    _check_size(db.keyspace.tables.libraries, libraries, flush=flush)\n",
        "",
        (SHARDS, *SIZE_LIMITS),
    ),
    Plant(
        "V2: users have no limit in total",
        "state/commands/acl/acl.py",
        "    _check_size(keyspace.tables.users, user)\n",
        "    pass\n",
        SIZE_LIMITS,
    ),
    Plant(
        "the end of a connection removes the successor that has its id",
        "server/client.py",
        "self.clients.by_id.get(self.id) is self",
        "self.id in self.clients.by_id",
        ("tests/features/test_connection_restore.py",),
    ),
)
