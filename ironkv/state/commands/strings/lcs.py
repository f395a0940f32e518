"""The command LCS, which finds the longest common subsequence of two strings.

The standard algorithm, which Redis uses, fills a table L(i, j) with the length of the LCS of the first i
bytes of one string and the first j bytes of the other. It then *walks* back from the last cell to recover the
subsequence: where the two bytes at i and j match, it takes that byte and decreases both indexes, and
otherwise it decreases one of them. If there are several of the same length, the reply depends on how the walk
breaks ties, so the walk here makes the same choices as that of Redis.

A loop over all cells would be too slow in Python, so this module uses a bit-parallel algorithm (Hyyrö 2004).
Neighbouring cells in a row differ by 0 or 1, so a row is stored as one big integer, with a 1 bit wherever L
increases. A few integer operations compute a whole row. The largest table that Redis allows, for two strings
of about 11,000 bytes, takes tens of milliseconds.

To keep the number of rows small, there is one row for each byte of the shorter string. So the walk has two
versions, depending on which string is the shorter one.
"""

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
    """Yield the rows of the table as integers, one for each byte of the string `along`.

    Bit j of a row is set if L increases from j to j + 1 bytes of the other string, `across`. `masks` maps
    each byte value to a bit mask of its positions in `across`.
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
    """Yield the LCS as pairs (index in `one`, index in `other`), last pair first. `one` must not be longer.

    i counts the bytes of `one`, and j those of `other`. Where the bytes differ, Redis decreases i if L(i-1,
    j) > L(i, j-1), and otherwise decreases j. The first case occurs exactly where L(i, j) > L(i, j-1), which
    is a 1 bit in row i. So this function need not decrease j one step at a time. It jumps to the nearest j
    that has a 1 bit or a matching byte.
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
    """Yield the LCS as pairs (index in `one`, index in `other`), last pair first. `other` must be shorter.

    i counts the bytes of `one`, and j those of `other`. Where the bytes differ, Redis decreases j as long as
    that does not reduce L. Once it would reduce L, Redis decreases i until the bytes match. This function
    replaces those steps of i with one jump, to the previous place in `one` that has the current byte of
    `other`.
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
