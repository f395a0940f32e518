"""The hook through which an optional module, such as shards, extends the output of `ironkv dump`."""

from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple

from rich.console import RenderableType

from ironkv.state.keyspace.keyspace import Keyspace


class StateListing(NamedTuple):
    """A module's additions to `ironkv dump`. The module registers this object in `Module.listings`."""

    overview: Callable[[Keyspace], Mapping[str, object]]
    """Returns extra sections for the overview, such as `{"counters": {"total": 7}}`, or `{}` for none."""
    words_for: Callable[[list[Any]], list[bytes]] = lambda item: []
    """Returns readable words for a log item that the module has encoded, or `[]` for any other item."""
    own_names: Collection[bytes] = ()
    """Names of the commands that `--format resp` leaves out, because no other server could run them."""
    tables: Mapping[str, Callable[[Any], RenderableType]] = frozendict()
    """For each section with a layout of its own: a function that turns the section into a table."""
