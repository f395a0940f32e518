"""A large bit array with cheap copy-on-write copies, for Bloom filters.

A plain `bytearray` would have to be copied often: the leader tries out each BF.ADD on a private copy of the
filter before it logs the command, and a snapshot in progress must not see later writes. Each of those copies
could be 100 MB.

So the array is a list of immutable 2 kB pages, and setting a bit replaces one page. A snapshot copies only
the list. A private copy, called a *fork*, stores only the pages that it has replaced.
"""

from collections.abc import Iterable, Iterator
from typing import Final

PAGE_BYTES: Final = 2_048
"""Bytes of each page but the last. Snapshots and digests consist of pages, so this number cannot change."""
_PAGE_BITS: Final = 8 * PAGE_BYTES


class _ForkedPages:
    """Stand-in for a list of pages, which keeps its changes apart from the list below."""

    __slots__ = ("_below", "_changed", "_length")

    def __init__(self, below: list[bytes] | _ForkedPages) -> None:
        self._below = below
        self._changed: dict[int, bytes] = {}
        self._length = len(below)

    def __len__(self) -> int:
        return self._length

    def __getitem__(self, number: int) -> bytes:
        return self._changed.get(number) or self._below[number]

    def __setitem__(self, number: int, page: bytes) -> None:
        self._changed[number] = page

    def append(self, page: bytes) -> None:
        self._changed[self._length] = page
        self._length += 1


class PagedBits:
    """Array of bits. Bit 0 is the lowest bit of the first byte."""

    __slots__ = ("_pages", "size")

    def __init__(self) -> None:
        self._pages: list[bytes] | _ForkedPages = []
        self.size = 0
        """Length in bytes."""

    @property
    def page_count(self) -> int:
        return len(self._pages)

    def pages(self) -> Iterator[bytes]:
        return map(self._pages.__getitem__, range(len(self._pages)))

    def fork(self) -> PagedBits:
        """Return an equal array in constant time. This array must not change while the fork is in use."""
        forked = PagedBits()
        forked._pages = _ForkedPages(self._pages)
        forked.size = self.size
        return forked

    # -- bits

    def has_all(self, positions: Iterable[int]) -> bool:
        """Return whether the bits at all these positions are set."""
        pages = self._pages
        for position in positions:
            number, bit = divmod(position, _PAGE_BITS)
            if not pages[number][bit >> 3] >> (bit & 7) & 1:
                return False
        return True

    def set_all(self, positions: Iterable[int]) -> None:
        pages = self._pages
        for position in positions:
            number, bit = divmod(position, _PAGE_BITS)
            page = bytearray(pages[number])
            page[bit >> 3] |= 1 << (bit & 7)
            pages[number] = bytes(page)

    # -- bytes

    def slices(self, start: int, end: int) -> Iterator[bytes]:
        """Yield the bytes from `start` up to `end`, in parts of at most one page."""
        while start < end:
            number, offset = divmod(start, PAGE_BYTES)
            part = self._pages[number][offset : offset + end - start]
            yield part
            start += len(part)

    def write(self, start: int, data: bytes) -> None:
        """Replace the bytes from `start` on, which is at most `size`. The array grows if necessary."""
        pages = self._pages
        done = 0
        while done < len(data):
            number, offset = divmod(start + done, PAGE_BYTES)
            part = data[done : done + PAGE_BYTES - offset]
            if number == len(pages):
                pages.append(part)
            else:
                pages[number] = pages[number][:offset] + part + pages[number][offset + len(part) :]
            done += len(part)
        self.size = max(self.size, start + done)

    def append(self, data: bytes) -> None:
        self.write(self.size, data)

    def grow_to(self, size: int) -> None:
        """Append zeros until the array has `size` bytes.

        Each page is allocated separately, on purpose. If all empty pages shared one object, an empty filter
        of 100 MB would not count against `maxmemory`, and the data might not fit in memory after a restart.
        """
        while self.size < size:
            self.append(bytes(min(size - self.size, PAGE_BYTES - self.size % PAGE_BYTES)))
