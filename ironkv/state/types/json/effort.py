"""Effort: counts the work and the memory of a path, and ends one that needs too much.

The length of a path says little about its cost. `$..*..*..*` selects each value of a deep document thousands
of times, and each further `[0,0]` doubles the matches. Only running the path shows what it needs.

A read runs its path with a limit. The leader estimates a write by running its path in the same way, before
the write is logged. Applying a write has no limit, so the numbers here are no part of the replicated rules,
and they may depend on the form that a document has on this node. An index is the exception, because each node
decides by itself whether to leave a document out (`Effort.as_if_text`).
"""

from __future__ import annotations

from typing import Final

from ironkv.errors import CommandError

NO_LIMIT: Final = 1 << 62
WORK_FLOOR_NS: Final = 500_000_000
WORK_PER_BYTE_NS: Final = 2_000
"""Work that paths may always take, and what each byte of their documents adds to that."""
CALL_NS_MAX: Final = 250_000_000
"""Maximum work of one call into C. Meanwhile the node can neither end a read nor send a heartbeat."""
HELD_FLOOR: Final = 32 << 20
HELD_PER_BYTE: Final = 4
"""Bytes that the matches and the reply may always take, and what each byte of the documents adds to that."""
COPIED_FACTOR: Final = 2
"""Multiple of those bytes that the containers which one path splits may have together."""


class TooMuchEffort(CommandError):
    """A path was ended before it had found all its matches."""

    def __init__(self, resource: str) -> None:
        super().__init__(f"ERR this JSON request needs too much {resource}: use a narrower path")


class Effort:
    """What the paths of one request have needed so far. Without arguments, there is no limit."""

    __slots__ = (
        "_copied_bytes", "counted_splits", "held_bytes", "held_max", "largest_object", "object_members",
        "passed_bytes", "resplitting_ns", "splitting_bytes", "work_max_ns", "work_ns",
    )  # fmt: skip

    def __init__(self, work_max_ns: int = NO_LIMIT, held_max: int = NO_LIMIT) -> None:
        self.work_max_ns = work_max_ns
        self.held_max = held_max
        self.work_ns = 0
        self.held_bytes = 0
        """Memory of the matches and of the reply, which stays in use until the request ends."""
        self.splitting_bytes = 0
        """Memory that splitting the largest container on the way takes for a moment.

        This includes containers that are already split here, because another replica may have them as text.
        """
        self.passed_bytes = 0
        """Bytes of all large containers on the way, including those that are already split here."""
        self.object_members = 0
        self.largest_object = 0
        """Members of the large objects that selectors have met: of all of them, and of the largest."""
        self._copied_bytes = 0
        """Bytes of the containers that the present path has split."""
        self.resplitting_ns = 0
        """Work to split the containers that selectors have found already split. It counts for no limit here.

        A read may have split them on this node only. Selectors do not keep what they split, so another
        replica would have this work again for each write.
        """
        self.counted_splits: set[tuple[str | int, ...]] | None = None
        """Only for `as_if_text`: the locations of the large containers that earlier paths have left split."""

    @classmethod
    def limited(cls, document_bytes: int) -> Effort:
        """Return the meter for a request that reads documents with so many bytes."""
        return cls(
            WORK_FLOOR_NS + WORK_PER_BYTE_NS * document_bytes, HELD_FLOOR + HELD_PER_BYTE * document_bytes
        )

    @classmethod
    def as_if_text(cls, work_max_ns: int, held_max: int) -> Effort:
        """Return a meter for one document, which also counts the splits that earlier commands have made.

        The document then costs as much as on a node that has just loaded it, apart from the small differences
        between the blocks of two nodes.
        """
        effort = cls(work_max_ns, held_max)
        effort.counted_splits = set()
        return effort

    @property
    def is_limited(self) -> bool:
        """Whether there is a limit. Applying a write has none."""
        return self.work_max_ns != NO_LIMIT

    def spend(self, work_ns: int) -> None:
        """Count work before it is done. Raises TooMuchEffort."""
        self.work_ns += work_ns
        if self.work_ns > self.work_max_ns:
            raise TooMuchEffort("work")

    def spend_in_one_call(self, work_ns: int) -> None:
        """Count work that cannot be interrupted, before it is done. Raises TooMuchEffort."""
        if work_ns > CALL_NS_MAX and self.is_limited:
            raise TooMuchEffort("work")
        self.spend(work_ns)

    def hold(self, size: int) -> None:
        """Count bytes that stay in use. Raises TooMuchEffort."""
        self.held_bytes += size
        if self.held_bytes > self.held_max:
            raise TooMuchEffort("memory")

    def meet_object(self, members: int) -> None:
        """Note a large object in which a selector may find matches."""
        self.object_members += members
        self.largest_object = max(self.largest_object, members)

    def begin_path(self) -> None:
        """Forget the copies of the previous path. They are freed by now."""
        self._copied_bytes = 0

    def copy(self, size: int) -> None:
        """Count the bytes of a container before it is split. Raises TooMuchEffort.

        A split container has a copy of its members, and stays in use while a path is within it. So a hundred
        levels around one long string take a hundred times the memory of their document.
        """
        self._copied_bytes += size
        if self._copied_bytes > COPIED_FACTOR * self.held_max:
            raise TooMuchEffort("memory")
