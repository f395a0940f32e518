"""LCS: the longest common subsequence of two strings.

Redis fills a table of lengths, L(i, j) for the first i bytes of one string and the first j of the other. Then
it walks back from the end of the table. Where several ways are equally good, the reply depends on the walk's
rule, so the walk here visits the same cells.

Neighbours in a row differ by 0 or 1. So a row is one big integer with a bit for each step up (Hyyrö 2004).
A few additions and shifts replace a loop over the row. The table takes 1 bit per cell instead of 32. The
largest table that Redis allows (some 11,000 by 11,000 bytes) takes tens of milliseconds.

The table has a row for each byte of the shorter string, so that there are few rows. The walk back therefore
has two forms, one for each string that may be the shorter.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Final, NamedTuple

from ironkv.errors import CommandError, CommandSyntaxError, WrongType
from ironkv.resp.replies import Reply
from ironkv.state.commands.arguments import STRING_MAX, integer, next_word
from ironkv.state.commands.table import TWO_KEYS, Args, Route, command
from ironkv.state.keyspace.keyspace import Database

REDIS_CELL_BYTES: Final = 4


class LcsOptions(NamedTuple):
    """The options of LCS."""

    length: bool = False
    ranges: bool = False
    range_min: int = 0
    range_lengths: bool = False


def parse_lcs(args: Args) -> LcsOptions:
    """Parse LCS key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]."""
    length = ranges = range_lengths = False
    range_min = 0
    words = iter(args[3:])
    for word in words:
        option = word.upper()
        if option == b"IDX":
            ranges = True
        elif option == b"LEN":
            length = True
        elif option == b"WITHMATCHLEN":
            range_lengths = True
        elif option == b"MINMATCHLEN":
            range_min = max(0, integer(next_word(words)))
        else:
            raise CommandSyntaxError
    if length and ranges:
        raise CommandError("ERR If you want both the length and indexes, please just use IDX.")
    return LcsOptions(length, ranges, range_min, range_lengths)


@command("LCS", -3, Route.READ, "readonly @string", keys=TWO_KEYS)
def lcs(db: Database, args: Args, now_ms: int) -> Reply:
    """Find the longest common subsequence.

    LCS key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]
    """
    try:
        one, other = db.string(args[1]) or b"", db.string(args[2]) or b""
    except WrongType:
        raise CommandError("ERR The specified keys must contain string values") from None
    options = parse_lcs(args)
    if (len(one) + 1) * (len(other) + 1) * REDIS_CELL_BYTES > STRING_MAX:
        raise CommandError("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len")
    if options.length:
        return length_of(one, other)
    matches = list(walk(one, other))
    if options.ranges:
        return {b"matches": _range_replies(matches, options), b"len": len(matches)}
    return bytes(one[index] for index, _ in reversed(matches))


def _range_replies(matches: list[tuple[int, int]], options: LcsOptions) -> list[Reply]:
    replies: list[Reply] = []
    for i, j, size in _ranges(matches):
        if size >= options.range_min:
            reply: list[Reply] = [[i, i + size - 1], [j, j + size - 1]]
            replies.append([*reply, size] if options.range_lengths else reply)
    return replies


def _ranges(matches: list[tuple[int, int]]) -> Iterator[tuple[int, int, int]]:
    """Join adjacent matches to (start in one, start in other, size), the last range first."""
    size = 0
    for index, (i, j) in enumerate(matches):
        size += 1
        if matches[index + 1 : index + 2] != [(i - 1, j - 1)]:
            yield i, j, size
            size = 0


# -- the table


def _rows(along: bytes, across: bytes, masks: dict[int, int]) -> Iterator[int]:
    """Yield the table's row after each byte of `along`.

    Bit j is set if L grows from j to j + 1 bytes of `across`. `masks` gives the positions of each byte in
    `across`.
    """
    full = (1 << len(across)) - 1
    flat = full  # the row's complement, so that the carry of the addition finds the next step
    for byte in along:
        steps = flat & masks[byte]
        flat = ((flat + steps) | (flat - steps)) & full
        yield full ^ flat


def _masks(text: bytes, wanted: set[int]) -> dict[int, int]:
    """Return the positions of each wanted byte in `text`, as an integer with bit j set for position j."""
    backwards = text[::-1]
    masks = {}
    for byte in wanted:
        ones_and_zeros = backwards.translate(b"0" * byte + b"1" + b"0" * (255 - byte))
        masks[byte] = int(ones_and_zeros or b"0", 2)
    return masks


def length_of(one: bytes, other: bytes) -> int:
    """Return the length of the longest common subsequence."""
    along, across = sorted((one, other), key=len)
    last = deque(_rows(along, across, _masks(across, set(along))), maxlen=1)
    return last[0].bit_count() if last else 0


def walk(one: bytes, other: bytes) -> Iterator[tuple[int, int]]:
    """Yield the positions (in one, in other) of the subsequence that Redis chooses, from last to first."""
    return _walk_along_one(one, other) if len(one) <= len(other) else _walk_along_other(one, other)


# Redis's rule at (i, j), for bytes that differ: to i - 1 if L(i-1, j) > L(i, j-1), else to j - 1.


def _walk_along_one(one: bytes, other: bytes) -> Iterator[tuple[int, int]]:
    """Walk back with a row for every byte of `one`.

    If L steps up at j, then L(i, j-1) = L - 1 and L(i-1, j) = L. So the walk goes to i - 1. If L does not
    step up, L(i, j-1) = L cannot be exceeded. Then the walk goes to j - 1 until the next step or match.
    """
    masks = _masks(other, set(one))
    rows = list(_rows(one, other, masks))
    i = len(one)
    j = len(other)
    while i and j:
        mask = masks[one[i - 1]]
        j = ((rows[i - 1] | mask) & ((1 << j) - 1)).bit_length()
        if j and one[i - 1] == other[j - 1]:
            yield i - 1, j - 1
            j -= 1
        i -= 1


def _walk_along_other(one: bytes, other: bytes) -> Iterator[tuple[int, int]]:
    """Walk back with a row for every byte of `other`.

    If L(i, j-1) = L, the walk goes to j - 1. Otherwise L(i, j-1) = L - 1 and L(i-1, j) must be L, so the walk
    goes to i - 1. L(i, j-1) stays below L on that way, so it leads to the next match.
    """
    masks = _masks(one, set(other))
    rows = [0, *_rows(other, one, masks)]
    i = len(one)
    j = len(other)
    left = rows[j].bit_count()
    while left:
        before = (1 << i) - 1
        if one[i - 1] != other[j - 1]:
            if (rows[j - 1] & before).bit_count() == left:
                j -= 1
                continue
            i = (masks[other[j - 1]] & before).bit_length()
        yield i - 1, j - 1
        left -= 1
        i -= 1
        j -= 1
