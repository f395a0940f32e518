"""Planted bugs that the recorded forms of the writes must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

FORMS = ("tests/stability/test_forms.py",)

PLANTS = (
    Plant(
        "recorded forms: ZADD of one member stores another score",
        "state/commands/sorted_sets/sorted_sets.py",
        "find_or_make_zset(db, key).set(member, score)\n    if old == score",
        "find_or_make_zset(db, key).set(member, score + 1)\n    if old == score",
        FORMS,
    ),
    Plant(
        "recorded forms: a key stays without its last element",
        "state/commands/deletion.py",
        "    if not value:\n        db.remove(key, is_emptied=True)",
        "    if False:\n        db.remove(key, is_emptied=True)",
        FORMS,
    ),
    Plant(
        "recorded forms: PFADD hashes long elements in another way",
        "state/types/hyperloglog.py",
        "word = word * multiplier & mask",
        "word = word * multiplier + 1 & mask",
        FORMS,
    ),
)
