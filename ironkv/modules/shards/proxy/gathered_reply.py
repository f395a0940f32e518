"""Combines the replies of several shards to one request, such as MGET or DBSIZE, into a single reply.

The request that one shard gets is called a *piece*. For MGET, it has only the keys of that shard.
"""

import random
import re
from typing import Final

from ironkv.proxy.replies import ERROR, decode, is_not_served, is_unknown
from ironkv.proxy.requests import command_of
from ironkv.resp.spans import items_of
from ironkv.state.commands.table import Args
from ironkv.state.commands.traits import OwnTrait

JOINS_LISTS: Final = OwnTrait("joins_lists")
"""Whether each shard replies with a list, and the whole reply has the elements of all. Example: KEYS."""
SKIPS_LOST_SHARDS: Final = OwnTrait("skips_lost_shards")
"""Whether a request for all shards succeeds without the shards that are in an outage.

Libraries load a script before they first take a lock, and that must not fail on a healthy shard. A shard that
has missed the script replies NOSCRIPT later, as Redis does after a restart.
"""

_NULLS: Final = (b"$-1\r\n", b"_\r\n")
_SUMMED_FIELD: Final = re.compile(
    rb"^(used_memory|used_memory_rss|used_memory_dataset|maxmemory):(\d+)", re.M
)
_DATABASE: Final = re.compile(rb"^db0:keys=(\d+),expires=(\d+)", re.M)


class GatheredReply:
    """Replies to the pieces of one request, until all have arrived."""

    __slots__ = ("_args", "_pieces", "_wires", "missing")

    def __init__(self, args: Args) -> None:
        self._args = args
        self._pieces: list[Args] = []
        self._wires: list[bytes] = []
        self.missing = 1
        """Number of pieces without a reply."""

    def add(self, piece: Args, wire: bytes, *, is_of_first: bool) -> None:
        """Add one shard's reply. If only one of the replies is used, the first shard's is preferred."""
        at = 0 if is_of_first else len(self._wires)
        self._pieces.insert(at, piece)
        self._wires.insert(at, wire)
        self.missing -= 1

    def whole(self) -> bytes:
        """Return the combined, encoded reply to the whole request.

        If a shard has returned an error, the result is that error, even though the request may have taken
        effect on other shards. Of several errors, UNKNOWN takes precedence. For INFO and SCRIPT KILL, one
        successful reply is enough.
        """
        command = command_of(self._args)
        assert command is not None
        wires = [wire for wire in self._wires if wire[0] != ERROR]
        errors = [wire for wire in self._wires if wire[0] == ERROR]
        # INFO describes the shards that answer. Only one shard runs the script that a KILL is meant for.
        one_is_enough = command.name == "INFO" or "allow_busy" in command.flags
        if SKIPS_LOST_SHARDS in command.own_traits:
            one_is_enough |= all(is_not_served(each) or is_unknown(each) for each in errors)
        if errors and not (one_is_enough and wires):
            return min(errors, key=_rank)
        match command.name:
            case "MGET":
                values: dict[bytes, bytes] = {}
                for piece, wire in zip(self._pieces, wires, strict=True):
                    values.update(zip(piece[1:], items_of(wire), strict=True))
                return _array([values[key] for key in self._args[1:]])
            case _ if JOINS_LISTS in command.own_traits:
                headers, bodies = zip(*(wire.split(b"\r\n", 1) for wire in wires), strict=True)
                return b"*%d\r\n%b" % (sum(int(header[1:]) for header in headers), b"".join(bodies))
            case "RANDOMKEY":
                return random.choice([wire for wire in wires if wire not in _NULLS] or wires)
            case "WAIT":
                return b":%d\r\n" % min(map(decode, wires))
            case "WAITAOF" | "SCRIPT|EXISTS":
                return _array([b":%d\r\n" % min(column) for column in zip(*map(decode, wires), strict=True)])
            case "INFO":
                return _summed_info(wires)
            case _ if wires[0].startswith(b":"):  # a number of keys
                return b":%d\r\n" % sum(int(wire[1:]) for wire in wires)
            case _:
                return wires[0]


def _rank(error: bytes) -> int:
    """Return a lower number for an error that the client needs to know more urgently."""
    if is_unknown(error):
        return 0
    if error.startswith(b"-NOTBUSY"):  # to SCRIPT KILL, from the shards that do not run the script
        return 2
    return 1


def _array(items: list[bytes]) -> bytes:
    return b"*%d\r\n%b" % (len(items), b"".join(items))


def _summed_info(wires: list[bytes]) -> bytes:
    """Return the first INFO, with the keys and the memory of all."""
    texts = [wire[wire.index(b"\n") + 1 : -2] for wire in wires]
    everything = b"\n".join(texts)
    fields = _SUMMED_FIELD.findall(everything)

    def summed(found: re.Match[bytes]) -> bytes:
        return b"%b:%d" % (found[1], sum(int(value) for name, value in fields if name == found[1]))

    text = _SUMMED_FIELD.sub(summed, texts[0])
    if databases := _DATABASE.findall(everything):
        keys = sum(int(count) for count, _ in databases)
        expires = sum(int(count) for _, count in databases)
        line = b"db0:keys=%d,expires=%d" % (keys, expires)
        text, replaced = _DATABASE.subn(line, text)
        if not replaced:  # an empty database has no line
            text = text.replace(b"# Keyspace\r\n", b"# Keyspace\r\n%b,avg_ttl=0\r\n" % line)
    return b"%b%d\r\n%b\r\n" % (wires[0][:1], len(text), text)
