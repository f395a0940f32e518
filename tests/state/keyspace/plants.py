"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import WHOLE, Plant

GARBAGE = ("tests/state/keyspace/test_garbage.py",)
SIZE_COUNT = ("tests/state/keyspace/test_size_count.py",)

PLANTS = (
    Plant(
        "size: a write changes a structure that is not open",
        "state/keyspace/database.py",
        "key not in self.size.opened or self.is_draft",
        "self.is_draft",
        SIZE_COUNT,
    ),
    Plant(
        "size: a removed deadline still counts",
        "state/keyspace/database.py",
        "        self.size.bytes -= DEADLINE_BYTES\n",
        "",
        SIZE_COUNT,
    ),
    Plant(
        "size: keys are settled while a handler runs",
        "state/keyspace/keyspace.py",
        "if self.applying:",
        "if False:",
        SIZE_COUNT,
    ),
    Plant(
        "size: deletes leave their hash tables",
        "state/types/sparse_tables.py",
        "if table.__sizeof__() >",
        "if 0 >",
        SIZE_COUNT,
    ),
    Plant(
        "the logged form parses the options again, and fails after the change",
        "state/commands/scripting/redis_call.py",
        "        context.changed(db.index, draft.logged_form or args)\n",
        "        [integer(args[at + 1]) for at in range(3, len(args) - 1) if args[at] in (b'EX', b'PX')]\n"
        "        context.changed(db.index, draft.logged_form or args)\n",
        ("tests/state/keyspace/test_draft.py", WHOLE),
    ),
    Plant(
        "observers miss the keys of slots that move",
        "state/keyspace/keyspace.py",
        "            if moved:\n",
        "            if False:\n",
        ("tests/state/keyspace/test_observers.py",),
    ),
    Plant(
        "a write keeps the cached count of its keys",
        "state/keyspace/slot_counts.py",
        "self._write_seen[slots] = bytes(BLOCK_SLOTS)",
        "pass",
        ("tests/state/keyspace/test_slot_counts.py",),
    ),
    Plant(
        "garbage: a list that is in use is taken apart",
        "state/keyspace/garbage.py",
        "if _references_to_last(objects) > _UNSHARED:  # G1",
        "if _references_to_last(objects) > _UNSHARED and type(objects[-1]) is not list:",
        GARBAGE,
    ),
    Plant(
        "garbage: any amount may wait",
        "state/keyspace/garbage.py",
        "if self._bytes + size < self.allowance:",
        "if self.allowance:",
        GARBAGE,
    ),
    Plant(
        "garbage: flushed databases pile up in front of the timer",
        "state/machine/state_machine.py",
        "len(keyspace.garbage.flushed) > 1",
        "False",
        GARBAGE,
    ),
    Plant(
        "a replay leaves flushed databases to a timer that does not run",
        "state/keyspace/keyspace.py",
        "(self.garbage.allowance and len(database) > SWEEP_WORTH)",
        "len(database) > SWEEP_WORTH",
        GARBAGE,
    ),
)
