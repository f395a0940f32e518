"""View: an index as one query must see it.

The node's contents may be wrong for a query in a few keys: a draft has changed them, or they have expired and
are not purged yet. The view hides those keys, and indexes their right values in small contents of its own. A
query runs on both *layers*, with statistics that are summed over both. So its result is the same as that of
one index of the right values.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Final

from pyroaring import BitMap

from ironkv.errors import NO_MEMORY_FOR_QUERY, CommandError
from ironkv.modules.search.state.contents import IndexContents
from ironkv.modules.search.state.extraction_timer import ExtractionOverrun
from ironkv.resp.quoting import c_text
from ironkv.state.types.values import Value

UNCHECKED_BYTES: Final = 1 << 20
"""Memory that a query may always take. Asking the machine costs as much as a small query."""


class IndexView:
    """An index for one query. The view is valid only until the keys or the contents change."""

    __slots__ = ("_free_bytes", "_room", "definition", "layers", "read", "total_length", "visible")

    def __init__(
        self,
        contents: IndexContents,
        read: Callable[[bytes], Value | None],
        changed: Iterable[bytes] = (),
        free_bytes: Callable[[], int] | None = None,
    ) -> None:
        """Create the view without changing `contents`. Raises CommandError.

        `read` returns the live value of a key, or None if the key is missing or has another type than the
        index. Its exceptions pass through the query. `changed` has the keys with a prefix of the index for
        which `contents` may be wrong. `free_bytes` measures the memory that the machine has for the query.
        """
        self._free_bytes = free_bytes
        self._room: float | None = None
        """Bytes that the query may take; None until they are measured."""
        self.definition = contents.definition
        self.read = read
        self.total_length = contents.total_length
        """Weighted number of words in all documents."""
        hidden = BitMap()
        apart: IndexContents | None = None
        for key in changed:
            number = contents.number_of.get(key)
            if number is not None and number not in hidden:
                hidden.add(number)
                self.total_length -= int(contents.lengths[number])
            value = read(key)
            if value is not None:
                if apart is None:
                    apart = IndexContents(self.definition)
                try:
                    apart.put(key, value)
                except ExtractionOverrun as error:
                    shown = c_text(key[:256])
                    raise CommandError(f"ERR indexing the key {shown} for this query {error}") from None
        self.layers = [contents]
        self.visible = [contents.numbers - hidden if hidden else contents.numbers]
        """For each layer, the documents that the query may see."""
        if apart is not None:
            self.layers.append(apart)
            self.visible.append(apart.numbers)
            self.total_length += apart.total_length

    def check_room(self, size: int) -> None:
        """Raise CommandError unless the machine has free memory for a query that takes `size` bytes in all.

        A short request can make hundreds of megabytes, for which the system would kill a node in a container.
        """
        if size <= UNCHECKED_BYTES:
            return
        if self._room is None:
            self._room = math.inf if self._free_bytes is None else self._free_bytes()
        if size > self._room:
            raise CommandError(NO_MEMORY_FOR_QUERY)

    def __len__(self) -> int:
        """Return the number of documents."""
        return sum(map(len, self.visible))

    def all_keys(self) -> list[bytes]:
        """Return the keys of all documents, in an order that differs between nodes."""
        layers = zip(self.layers, self.visible, strict=True)
        return [contents.keys[number] for contents, numbers in layers for number in numbers]
