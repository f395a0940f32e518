"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

EQUAL_FORMS = ("tests/state/test_equal_forms.py",)

PLANTS = (
    Plant(
        "a trial does not list the hashes with deadlines",
        "state/commands/hash_fields.py",
        "    db.field_deadlines.set(key, hash_.deadlines.from_ms)\n",
        "    db.is_draft or db.field_deadlines.set(key, hash_.deadlines.from_ms)\n",
        EQUAL_FORMS,
    ),
    Plant(
        "each XADD copies earlier entries",
        "state/types/stream_blocks.py",
        "        size = sum(map(len, words))\n",
        "        size = sum(map(len, words))\n        [*map(Block.packed, self._blocks[-50:])]\n",
        EQUAL_FORMS,
    ),
    Plant(
        "a stream takes ids below the key of its emptied block",
        "state/types/streams.py",
        "        self.entries.drop_block_above(id_)\n",
        "",
        EQUAL_FORMS,
    ),
    Plant(
        "a hash that has had deadlines differs from its loaded form",
        "state/types/field_expiry.py",
        "if not self.deadlines.by_name and level >= feature_level.EQUAL_AFTER_LOAD:",
        "if False:",
        EQUAL_FORMS,
    ),
    Plant(
        "a push begins a block that the next pop removes",
        "state/types/lists.py",
        "(len(block) * part // count for part in range(count + 1))",
        "[*range(0, len(block), 2 * BLOCK), len(block)]",
        EQUAL_FORMS,
    ),
    Plant(
        "clients can choose collisions among deadlines",
        "state/hash_keys.py",
        "hash_key: Final = _INT64.pack",
        "hash_key: Final = int",
        ("tests/state/test_hash_keys.py",),
    ),
)
