"""The rows of the FT commands."""

from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.routing import NEEDS_ALL_SLOTS
from ironkv.state.commands.scripting.redis_call import MISSING_IN_SCRIPTS
from ironkv.state.commands.table import every


def test_shards_and_scripts_refuse_each_command() -> None:
    """A row without `OF_SEARCH` would run on one shard, and miss the keys of all others."""
    rows = [row for row in every() if "search" in row.acl_categories]
    assert rows
    assert not [row.name for row in rows if not {NEEDS_ALL_SLOTS, MISSING_IN_SCRIPTS} <= row.own_traits]
