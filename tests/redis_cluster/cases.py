"""Cases: a request for a row, the slots of its keys, what it is wrapped in, and the node that gets it."""

from collections.abc import Iterator
from itertools import count
from random import Random
from typing import Final, NamedTuple

from ironkv.state.commands.blocking import TIMEOUT_FIRST
from ironkv.state.commands.table import Args, Command
from ironkv.state.slots import slot_of
from tests.redis_cluster.sides import SHARDS, Target, shard_of
from tests.rows.data import ALL_KEYS, KEYS, Data
from tests.rows.requests import Requests, shown

WORDS_MAX: Final = 14
WORD_BYTES_MAX: Final = 200
"""Size of the largest request. `tests.rows` has the large ones."""

CALL: Final = b"return redis.pcall(unpack(ARGV))"
FLAGS: Final = (b"", b"no-writes", b"allow-cross-slot-keys", b"no-cluster")
LIBRARY: Final = b"#!lua name=oracle\n" + b"\n".join(
    b"redis.register_function{function_name='call%d', flags={%b}, "
    b"callback=function(keys, args) return redis.pcall(unpack(args)) end}" % (number, flag and b"'%b'" % flag)
    for number, flag in enumerate(FLAGS)
)

VALUES: Final = {
    "sorted-set": ["ZADD ? 1 1 2 2 3 3"],
    "set": ["SADD ? 1 2 3"],
    "list": ["RPUSH ? 1 2 3"],
    "hash": ["HSET ? 1 1 2 2 3 3"],
    "geo": ["GEOADD ? 1 1 1 1.05 1.05 2"],
    "hyperloglog": ["PFADD ? 1 2 3"],
    "stream": ["XADD ? 1 field 1", "XADD ? 2 field 2", "XGROUP CREATE ? g 0"],
    "new": [],
    "": ["SET ? 5"],
}
"""Commands that create a key, by the beginning of its name. The first entry that fits applies."""

ONLY_IN_SCRIPTS: Final = frozenset(
    {
        "BGREWRITEAOF", "BGSAVE", "CLIENT|KILL", "CLIENT|PAUSE", "CLIENT|REPLY", "DEBUG", "FAILOVER",
        "MONITOR", "PSYNC", "QUIT", "REPLCONF", "SAVE", "SHUTDOWN", "SYNC", "SCRIPT|DEBUG", "ACL|SAVE",
        "ACL|LOAD", "AUTH", "CONFIG|REWRITE",
    }
)  # fmt: skip
"""Rows that would end the connection or disturb the cluster, or that concern a node's files.

Redis does not answer a wrong AUTH behind other requests of a pipeline.
"""

EXAMPLES: Final = {
    "ACL|SETUSER": ["somebody on +@read", "somebody nonsense"],
    "ACL|DELUSER": ["nobody"],
    "ACL|DRYRUN": ["default get a"],
    "AUTH": ["nobody x"],
    "CLUSTER|COUNT-FAILURE-REPORTS": ["nobody"],
    "CONFIG|GET": ["cluster-require-full-coverage"],
    "CONFIG|SET": ["hash-max-listpack-entries 128", "maxmemory-samples 5"],
    "HELLO": ["", "2", "4"],
    "SORT": [
        "list",
        "list BY TAGstring:*",
        "list GET TAGstring:*",
        "list BY w*",
        "list GET #",
        "list STORE new",
    ],
    "SORT_RO": ["list", "list BY TAGstring:*", "list GET w*", "list BY nosort", "list GET nosort"],
    "SSUBSCRIBE": ["list", "list set"],
    "SUNSUBSCRIBE": ["", "list", "list set"],
    "SPUBLISH": ["list message"],
    "WAIT": ["0 1"],
    "WAITAOF": ["0 0 1"],
}
"""Arguments of the rows for which random ones would be harmful, or would miss the rules of slots."""


def _tags(shard: int) -> list[bytes]:
    """Return two hash tags whose slots differ, and belong to a shard."""
    tags = (b"{%d}" % number for number in count())
    owned = (tag for tag in tags if shard_of(tag) == shard)
    first = next(owned)
    return [first, next(tag for tag in owned if slot_of(tag) != slot_of(first))]


TAGS: Final = [_tags(shard) for shard in SHARDS]


class Case(NamedTuple):
    row: Command
    args: Args
    """The request for the row."""
    keys: list[bytes]
    """Keys that it may use."""
    form: str
    """`plain`, `transaction` or `script`."""
    requests: list[Args]
    """What is sent."""
    target: Target

    def __str__(self) -> str:
        return f"{self.target}: {'; '.join(map(shown_in_full, self.requests))}"


def shown_in_full(args: Args) -> str:
    return " ".join(shown([word]) if len(word) > 80 else repr(word)[2:-1] for word in args)


def creation(key: bytes) -> list[Args]:
    """Return the commands that give a key its value."""
    name = key.partition(b"}")[2].decode()
    lines = next(lines for prefix, lines in VALUES.items() if name.startswith(prefix))
    return [[key if word == "?" else word.encode() for word in line.split()] for line in lines]


def _is_key(word: bytes) -> bool:
    """Return whether `Requests` has meant a word as a key. The row is not asked, because it may be wrong."""
    name, colon, number = word.decode("latin-1").partition(":")
    if colon:
        return name in KEYS and number.isdigit()
    return name in ALL_KEYS or name == "new"


class Cases:
    """Source of cases for one row. The same seed gives the same cases."""

    def __init__(self, row: Command, data: Data, seed: int) -> None:
        self._row = row
        self._rng = Random(f"{row.name} {seed}")
        self._requests = Requests(row, data, seed)

    def drawn(self, number: int) -> Iterator[Case]:
        """Yield cases. The first is a plain request at a replica, where most differences were found."""
        for position in range(number):
            yield self._case(is_first=position == 0)

    def _case(self, *, is_first: bool) -> Case:
        rng = self._rng
        row = self._row
        is_replica = is_first or rng.random() < 0.5
        target = Target(rng.choice(SHARDS), is_replica, rng.random() < 0.6, rng.choice((2, 3)))
        own, other = TAGS[target.shard]
        foreign = TAGS[1 - target.shard][0]
        first, rest = rng.choice([(own, own)] * 5 + [(own, other), (own, foreign), (foreign, foreign)])
        args: Args = []
        keys: list[bytes] = []
        for position, word in enumerate(self._arguments()):
            if position > row.name.count("|") and _is_key(word):
                keys.append((rest if keys else first) + word)
                args.append(keys[-1])
            else:
                args.append(word.replace(b"TAG", rest))

        form = "plain" if is_first else rng.choice(("plain", "transaction", "script", "script"))
        if row.name in ONLY_IN_SCRIPTS or (form == "transaction" and row.changes_subscriptions):
            form = "script"
        requests = [args]
        if form == "script":
            requests = [self._in_script(args, rng.choice(([], [own], [own], [other])))]
        if form == "transaction" or (form == "script" and rng.random() < 0.15):
            watch = rng.choice(([], [], [[b"WATCH", own]]))
            read = rng.choice(([], [], [[b"EXISTS", own]], [[b"EXISTS", other]])) if form != "script" else []
            requests = [*watch, [b"MULTI"], *read, *requests, [b"EXEC"]]
        return Case(row, args, keys, form, requests, target)

    def _arguments(self) -> Args:
        """Return a short request that follows the syntax, and does not block for long."""
        row = self._row
        if row.name in EXAMPLES:
            return [*row.name.encode().split(b"|"), *self._rng.choice(EXAMPLES[row.name]).encode().split()]
        args = self._requests.well_formed()
        while len(args) > max(WORDS_MAX, row.minimum + 4) or max(map(len, args)) > WORD_BYTES_MAX:
            args = self._requests.well_formed()
        if b"BLOCK" in args and row.blocks:
            args[args.index(b"BLOCK") + 1] = b"10"
        elif row.blocks and b"STREAMS" not in args:
            args[1 if TIMEOUT_FIRST in row.own_traits else -1] = b"0.01"
        return args

    def _in_script(self, args: Args, declared: list[bytes]) -> Args:
        """Return a call of a script or a function that runs a request."""
        rng = self._rng
        number = rng.choice((0, 0, 1, 1, 2, 2, 3))
        suffix = rng.choice((b"", b"", b"", b"_RO"))
        if rng.random() < 0.3:
            head = [b"FCALL" + suffix, b"call%d" % number]
        elif rng.random() < 0.5:
            head = [b"EVAL" + suffix, b"#!lua flags=%b\n%b" % (FLAGS[number], CALL)]
        else:
            head = [b"EVAL" + suffix, CALL]
        return [*head, b"%d" % len(declared), *declared, *args]
