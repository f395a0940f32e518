"""A search index as one query sees it, corrected for keys in which the node's index is out of date.

A few keys may be wrong in the node's index: uncommitted writes that the query must see have changed them, or
they have expired but are not purged yet. The view hides those keys, and puts their correct values in a small
temporary index. The node's index and the temporary index are the view's *layers*. A query runs on both
layers, and sums the statistics for scoring over both. So the result is the same as that of a single, fully
up-to-date index.
"""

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
        """Create a view on `contents`, which is not modified. Raises CommandError.

        - `read` returns a key's current value, or None if the key is missing or does not have the index's
          type. Its exceptions propagate to the caller of the query.
        - `changed` lists the keys for which `contents` may be out of date. All must have a prefix of the
          index.
        - `free_bytes` returns how much memory the query may use. None means no limit.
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
        """Raise CommandError if the machine does not have `size` bytes free for this query in total.

        Even a short query can allocate hundreds of megabytes, which could get a node in a container
        OOM-killed.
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
