"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

FIELD_EXPIRY = ("tests/state/types/test_field_expiry.py",)
COMPRESSION = ("tests/state/types/test_compression.py",)

PLANTS = (
    Plant(
        "size: a unpacked value counts in full",
        "state/keyspace/size_count.py",
        "compressible_bytes(value) or value.size_bytes()",
        "value.size_bytes()",
        COMPRESSION,
    ),
    Plant(
        "a write compresses a value that it is changing",
        "state/keyspace/database.py",
        "if not self.keyspace.applying:  # one read may unpack",
        "if True:  # one read may unpack",
        COMPRESSION,
    ),
    Plant(
        "unpacked values exceed their budget within an entry",
        "state/keyspace/database.py",
        "if self.keyspace.unpacked_bytes() > self.keyspace.unpacked_budget:",
        "if False:",
        COMPRESSION,
    ),
    Plant(
        "a replica skips the rest of a transaction if it cannot compress a value",
        "state/types/packing.py",
        "raise MemoryError(str(error)) from error",
        "raise",
        COMPRESSION,
    ),
    Plant(
        "a draft changes the unpacked value that it hands over",
        "state/keyspace/draft.py",
        "self.unpack_key(slot, key, value).fork()",
        "self.unpack_key(slot, key, value)",
        COMPRESSION,
    ),
    Plant(
        "a draft hands over a unpacked value that was replaced",
        "state/keyspace/draft.py",
        "if below.values[slot].get(key) is compressed:",
        "if True:",
        COMPRESSION,
    ),
    Plant(
        "size: acknowledged entries of a stream still count",
        "state/types/stream_groups.py",
        "self._total.bytes -= PENDING_BYTES\n",
        "pass\n",
        ("tests/state/types/test_fork.py",),
    ),
    Plant(
        "each HDEL searches all deadlines for the latest one",
        "state/types/field_expiry.py",
        "self._blocks[-1][-1][0] if self._blocks else 0",
        "max(self.by_name.values(), default=0)",
        FIELD_EXPIRY,
    ),
    Plant(
        "a new deadline compares the stored names with each other",
        "state/types/field_expiry.py",
        "            insort(block, position)\n",
        "            block[:] = sorted([*block, position])\n",
        FIELD_EXPIRY,
    ),
    Plant(
        "a draft shares the pending entries of a consumer with the keyspace",
        "state/types/stream_groups.py",
        "new.ids = OverlaySortedList(self.ids)",
        "new.ids = self.ids",
        ("tests/state/types/test_fork.py",),
    ),
)
