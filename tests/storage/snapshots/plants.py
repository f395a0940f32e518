"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import WHOLE, Plant

SNAPSHOTS = ("tests/storage/snapshots/test_snapshots.py", WHOLE, "tests/replication/test_recovery.py")

PLANTS = (
    Plant(
        "a snapshot names the members of when it was finished",
        "storage/snapshots/writer.py",
        "            membership=job.membership,\n",
        "            membership=self._machine.membership,\n",
        SNAPSHOTS,
    ),
    Plant(
        "a snapshot is current before the journal has its entries",
        "storage/snapshots/writer.py",
        "if job.finishing or self._env.durable_index() < job.index:",
        "if job.finishing:",
        SNAPSHOTS,
    ),
    Plant(
        "a snapshot is current though an image of it could not be written",
        "storage/snapshots/encoder.py",
        "and not self._tasks and",
        "and not self._queued and",
        SNAPSHOTS,
        # The check of all images is a second defence, and would hide the bug.
        also=(("storage/snapshots/writer.py", "in snapshots.check(manifest, expected):", "in ():"),),
    ),
    Plant(
        "a snapshot shares the values of a large hash with later writes",
        "state/types/hashes.py",
        "new._values = self._values[:]",
        "new._values = self._values",
        ("tests/storage/snapshots/test_capture.py",),
    ),
    Plant(
        "a snapshot is loaded without its digest being compared",
        "storage/snapshots/store.py",
        "slot_codec.digest_of_state(digests, beside, manifest.stamp_ms) != manifest.digest:",
        "False:",
        SNAPSHOTS,
    ),
    Plant(
        "leftovers of an unfinished snapshot stay",
        "storage/snapshots/writer.py",
        "encoder.add_task(self._snapshots.clear_leftovers)",
        "pass",
        SNAPSHOTS,
    ),
    Plant(
        "a snapshot lacks what only a check has hashed",
        "storage/snapshots/capture.py",
        "database.values))) for database in keyspace.used()]",
        "database.values))) for database, _ in keyspace.mark_images()]",
        SNAPSHOTS,
    ),
    Plant(
        "a check hides the writes from a snapshot in progress",
        "state/keyspace/keyspace.py",
        "self.captures += (before_write,)",
        "self.captures = (before_write,)",
        SNAPSHOTS,
    ),
)
