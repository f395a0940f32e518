"""Planted bugs in the values that a dry run of RESTORE keeps (`tools/mutate`)."""

from tests.mutation.plant import Plant

KEPT = ("tests/server/test_decoded_payloads.py",)

PLANTS = (
    Plant(
        "kept values: the dry run changes the value that the leader stores",
        "state/commands/keys/dump_restore.py",
        "size, elements, _ = extent(data)",
        "size, elements, _ = extent(data); draft.forked[id(value)] = value",
        KEPT,
    ),
    Plant(
        "kept values: two keys share one value",
        "state/commands/keys/dump_restore.py",
        "kept.pop(",
        "kept.get(",
        KEPT,
    ),
    Plant(
        "kept values: a value that no RESTORE has taken stays in memory",
        "state/machine/state_machine.py",
        "keyspace.decoded.values.clear()",
        "pass",
        KEPT,
    ),
)
