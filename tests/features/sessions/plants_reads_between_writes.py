"""Planted bugs in the reads between the writes of a request group (`tools/mutate`)."""

from tests.mutation.plant import Plant

TESTS = ("tests/features/sessions/test_reads_between_writes.py",)

PLANTS = (
    Plant(
        "a read between writes relies on a random choice of the draft",
        "replication/writes/preparation.py",
        "        if draft.has_chosen or self._bytes > EFFECTS_PER_ENTRY:\n",
        "        if self._bytes > EFFECTS_PER_ENTRY:\n",
        TESTS,
    ),
    Plant(
        "a read between writes joins an entry of any size",
        "replication/writes/preparation.py",
        "        if draft.has_chosen or self._bytes > EFFECTS_PER_ENTRY:\n",
        "        if draft.has_chosen:\n",
        TESTS,
    ),
    Plant(
        "a read between writes does not count where a dry run stops",
        "server/dry_runs.py",
        " or type(item) is DraftRead)",
        ")",
        TESTS,
    ),
)
