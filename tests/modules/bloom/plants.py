"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

BLOOM_FILTERS = ("tests/modules/bloom/test_filters.py",)
BLOOM_IN_A_CLUSTER = ("tests/modules/bloom/test_in_a_cluster.py",)

PLANTS = (
    Plant(
        "a draft changes the pages of the Bloom filter below it",
        "modules/bloom/state/paged_bits.py",
        "forked._pages = _ForkedPages(self._pages)",
        "forked._pages = self._pages",
        BLOOM_FILTERS,
    ),
    Plant(
        "a Bloom filter meets its limit after some items were added",
        "modules/bloom/commands/writes.py",
        "    layout_after(layout, insertion.items, bloom)",
        "    pass",
        BLOOM_FILTERS,
    ),
    Plant(
        "a Bloom filter grows before the leader has checked its memory",
        "modules/bloom/commands/writes.py",
        'allocation_of("BF.ADD", "BF.MADD")',
        'allocation_of("BF.MADD")',
        BLOOM_IN_A_CLUSTER,
    ),
    Plant(
        "a migration by scan misses the writes that cause no event",
        "modules/migration/cli/scan_source.py",
        "            self._find_silent_changes()\n",
        "",
        BLOOM_IN_A_CLUSTER,
    ),
)
