"""Planted bugs in the search for lost pages (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "lost pages: a slice skips the rest of its leaf",
        "storage/lmdb_pages.py",
        "key=lambda at: _key_at(page, at)) - keyless :]",
        "key=lambda at: _key_at(page, at)) :]",
        ("tests/replication/test_lost_pages.py",),
    ),
)
