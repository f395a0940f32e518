"""Planted bugs in the handling of deleted and rolled-back directories (`tools/mutate`)."""

from tests.mutation.plant import Plant

DELETED = ("tests/replication/test_deleted_directory.py",)
ROLLBACKS = ("tests/replication/test_rollbacks.py",)

PLANTS = (
    Plant(
        "lost files: new data is written to deleted files",
        "replication/disk/disk_monitor.py",
        "if not self._journal.is_misplaced:",
        "if True:",
        DELETED,
    ),
    Plant(
        "lost files: the journal stores a pop in deleted files",
        "storage/journal.py",
        "if self.is_misplaced:",
        "if False:",
        DELETED,
    ),
    Plant(
        "lost files: the last copy in memory exits with its directory",
        "replication/disk/persistence.py",
        "self._env.leader() and not self._env.driver.leading and not exists(path)",
        "not exists(path)",
        DELETED,
    ),
    Plant(
        "lost files: a second start from one copy passes for a new directory",
        "raft/leader.py",
        "is_rolled_back = is_old",
        "is_rolled_back = False",
        ROLLBACKS,
    ),
    Plant(
        "lost files: an empty entry is all that two logs compare",
        "raft/leader.py",
        "if entry.kind is BATCH:",
        "if True:",
        ROLLBACKS,
    ),
)
