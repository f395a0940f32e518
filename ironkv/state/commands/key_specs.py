"""Key specifications: which arguments of a command are keys, and how the command uses each of them.

COMMAND INFO and ACL checks need this information. The concept is that of Redis:
https://redis.io/docs/latest/develop/reference/key-specs/

For most commands, the specification is derived from `Command.keys` and `Command.key_flags`. A command that
uses its keys in different ways has the string `Command.key_specs` instead, with one or more specifications
separated by `; `. Each specification has three parts:

- Where the keys begin: an argument index, `WORD@n` (after the first WORD from index n on), or `?` if unknown.
- How far they extend, relative to that beginning: `range last step limit`, `keynum index first step` (the
  argument at `index` is the number of keys), or `?` if unknown.
- After the colon, the flags of these keys.

For example, `2 keynum 0 1 1: RO access` describes the input keys of `ZUNIONSTORE dest 2 a b`. Counting from
argument 2, the number of keys is at offset 0, the first key is at offset 1, and the keys are 1 apart.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import cache, lru_cache
from typing import NamedTuple

from ironkv.errors import CommandError
from ironkv.resp.replies import Members, Reply, Status
from ironkv.state.commands.table import Args, Command


class KeySpec(NamedTuple):
    """One range of keys among the arguments."""

    begin: str
    """A position, `WORD@n`, or `?`."""
    find: str
    """`range last step limit`, `keynum index first step`, or `?`."""
    flags: tuple[str, ...]

    def positions(self, args: Args) -> Iterator[int]:
        """Return the indexes of these keys in `args`. Raises ValueError or IndexError for malformed ones."""
        begin = self._begin(args)
        if begin is None or self.find == "?":
            return iter(())
        kind, first, second, step = _extent(self.find)
        if kind == "keynum":
            count = int(args[begin + first])
            begin += second
            if count < 0 or begin + count * step > len(args):
                raise ValueError
            return iter(range(begin, begin + count * step, step))
        limit = step
        last = first
        step = second
        end = len(args) + last if last < 0 else begin + last
        if limit > 1:  # only the first 1/limit of the remaining arguments are keys
            end = begin + (end - begin + 1) // limit - 1
        return iter(range(begin, min(end, len(args) - 1) + 1, step))

    def _begin(self, args: Args) -> int | None:
        word, at, start = self.begin.partition("@")
        if not at:
            return int(word) if word != "?" else None
        wanted = word.encode()
        for index in range(int(start), len(args)):
            if args[index].upper() == wanted:
                return index + 1
        return None

    def described(self, note: str = "") -> dict[bytes, Reply]:
        """Return the specification in the form of COMMAND INFO."""
        notes: dict[bytes, Reply] = {b"notes": note.encode()} if note else {}
        return {
            **notes,
            b"flags": statuses(self.flags),
            b"begin_search": self._begin_described(),
            b"find_keys": self._find_described(),
        }

    def _begin_described(self) -> dict[bytes, Reply]:
        word, at, start = self.begin.partition("@")
        if word == "?":
            return {b"type": b"unknown", b"spec": {}}
        if at:
            return {b"type": b"keyword", b"spec": {b"keyword": word.encode(), b"startfrom": int(start)}}
        return {b"type": b"index", b"spec": {b"index": int(word)}}

    def _find_described(self) -> dict[bytes, Reply]:
        kind, *numbers = self.find.split()
        names = {
            "range": (b"lastkey", b"keystep", b"limit"),
            "keynum": (b"keynumidx", b"firstkey", b"keystep"),
            "?": (),
        }[kind]
        spec = dict(zip(names, map(int, numbers), strict=True))
        return {b"type": b"unknown" if kind == "?" else kind.encode(), b"spec": spec}


@cache
def _extent(text: str) -> tuple[str, int, int, int]:
    kind, first, second, third = text.split()
    return kind, int(first), int(second), int(third)


def statuses(words: Iterable[str]) -> Members:
    """Return words as a set of simple strings."""
    return Members(Status(word.encode()) for word in words)


@lru_cache(1024)
def key_specs(command: Command) -> Sequence[KeySpec]:
    """Return the key specifications of a command."""
    texts = command.key_specs.split("; ") if command.key_specs else _regular(command)
    return [_parse(text) for text in texts]


def _regular(command: Command) -> list[str]:
    first, last, step = command.keys
    if first:
        return [f"{first} range {last - first if last > 0 else last} {step} 0: {command.key_flags}"]
    return [f"? ?: {command.key_flags}"] if command.find_keys is not None else []


def _parse(text: str) -> KeySpec:
    where, _, flags = text.partition(": ")
    begin, _, find = where.partition(" ")
    return KeySpec(begin, find, tuple(flags.split()))


def keys_and_uses(command: Command, args: Args) -> list[tuple[bytes, tuple[str, ...]]]:
    """Return the keys of a request, each with its flags. A malformed request has none."""
    specs = key_specs(command)
    try:
        found = [
            (args[index], _flags_now(command, spec, args)) for spec in specs for index in spec.positions(args)
        ]
        # Only the command's own parser finds some keys, such as SORT's STORE. The last specification gives
        # their flags. Such a key may already be among `found` for another use (SORT a STORE a).
        keys = command.key_args(args)
        specified = [key for key, _ in found]
        if keys == specified:
            return found
        further = Counter(keys) - Counter(specified)
        return found + [(key, specs[-1].flags) for key in further.elements()]
    except CommandError, ValueError, IndexError:
        return []


def _flags_now(command: Command, spec: KeySpec, args: Args) -> tuple[str, ...]:
    """Return the key flags of this request. The options of SET, DELEX and BITFIELD decide on them."""
    return spec.flags if command.key_flags_of is None else tuple(command.key_flags_of(args).split())
