"""Planted bugs in the writes that are answered like reads (`tools/mutate`)."""

from tests.mutation.plant import Plant

TESTS = ("tests/server/test_writes_that_read.py",)

PLANTS = (
    Plant(
        "a write that may only read is never logged",
        "server/writes.py",
        "            return command.only_reads(args)\n",
        "            return command.only_reads(args) or True\n",
        TESTS,
    ),
    Plant(
        "a write that may only read sees the partial data of a migration",
        "server/writes.py",
        " or group.keyspace.upstream is not None:",
        ":",
        TESTS,
    ),
)
