"""The flags that all FT commands share."""

from typing import Final

OF_SEARCH: Final = "@search noscript +missing_in_scripts +needs_all_slots"
"""An index covers only the keys of its own node, so a query at a shard would miss matches."""
