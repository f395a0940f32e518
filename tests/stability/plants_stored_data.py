"""Planted bugs that the tests of stored data must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

LOGS = ("tests/stability/test_logs.py",)
NEWER = ("tests/stability/test_newer_data.py",)

PLANTS = (
    Plant(
        "stored data: a handler changes its reply without a new feature level",
        "state/commands/hashes.py",
        "added = hash_.set_all(args[2:], db.keyspace.feature_level)",
        "added = 1 + hash_.set_all(args[2:], db.keyspace.feature_level)",
        LOGS,
    ),
    Plant(
        "stored data: the oldest log that is replayed rises",
        "state/tables/feature_level.py",
        "OLDEST: Final = 4",
        "OLDEST: Final = 5",
        LOGS,
    ),
    Plant(
        "stored data: a snapshot of an old level is refused",
        "state/tables/feature_level.py",
        "        check_known(level)\n        return level",
        "        check_replayed(level)\n        return level",
        LOGS,
    ),
    Plant(
        "stored data: a value of a newer version is called corrupt",
        "storage/snapshots/store.py",
        "        check_level(path, later_images)\n",
        "",
        NEWER,
    ),
    Plant(
        "stored data: a salvage drops the snapshots of a newer version",
        "cli/offline/salvage.py",
        "accept_loss=True)\n        except OtherVersion:\n            raise\n",
        "accept_loss=True)\n",
        NEWER,
    ),
)
