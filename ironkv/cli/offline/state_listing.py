"""State listing: what a module adds to the output of `ironkv dump`."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple

from ironkv.state.keyspace.keyspace import Keyspace


class StateListing(NamedTuple):
    """A module names one such object in `Module.listings`."""

    overview: Callable[[Keyspace], Mapping[str, Mapping[str, object]]]
    """Returns sections of the overview, such as `{"counters": {"total": 7}}`; none while there is no data."""
    words_for: Callable[[list[Any]], list[bytes]] = lambda item: []
    """Returns the words that show an item of the log in place of its own; none for other items."""
    own_names: Collection[bytes] = ()
    """First words of the lines that `--format resp` leaves out, because no other server could run them."""
