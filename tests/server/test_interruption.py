"""Interruption of reads: each read of the command table can end at any point, and then has damaged nothing.

The requests are generated, so a new command is tested without further work if one of `TAILS` suits it.
"""

import contextlib
import sys
from dis import get_instructions
from functools import cache
from itertools import chain, product
from random import Random
from types import CodeType, FrameType
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.errors import CommandError
from ironkv.interruption import interrupt, interruptible, reader_of, runs_reads, unfinished_frame
from ironkv.resp import replies
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.table import NO_KEYS, READ, Args, Command, every, find
from ironkv.state.keyspace.accesses import AccessFrequencies
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.storage.snapshots.capture import Capture
from tests.profiles import in_turn
from tests.server.long_reads import at_each_step, is_ended, signal
from tests.support.interruptions import Ended, Wait
from tests.support.virtual_cluster import Client, Cluster, VirtualNode

KEYS = tuple(b"string counter hash expiring list set numbers zset geo stream json bloom".split())
HEADS = ("", "KEY", "KEY KEY", "2 KEY KEY", "2 KEY other", "KEY other", "STREAMS KEY")
TAILS = """
; 0; 9; *; 0 -1; 0 -1 WITHSCORES; 1 2; 1 2 3 MANY; MANY; WITHSCORES; - +; + -; -inf inf; inf -inf; GET u8 0
0 COUNT 9999; 0 MATCH *1* COUNT 9999; -HUGE; -HUGE WITHVALUES; -HUGE WITHSCORES; HUGE WITHSCORES
FIELDS 2 1 2; 1 RANK -1 COUNT 0; SAMPLES 0; ALPHA; BY hash->* GET #; IDX; g; g - + 9999; FULL COUNT 0
1 1 999 km WITHCOORD ASC; 1 999 km WITHDIST; FROMMEMBER 1 BYBOX 999 999 km ASC; 1 1 0 0; 1 0 -1 BIT
$..*; $.a[?(@.n>0)]; $.a 0; INDENT x $
0 *; 0 g; 0 * LOAD * APPLY split(@g) AS s GROUPBY 1 @s REDUCE TOLIST 1 @2 REDUCE SUM 1 @3 SORTBY 1 @s
"""
"""Arguments behind the keys. MANY stands for a long list, and HUGE for a large number."""
LUA = ("FUNCTION", "SCRIPT")
"""Containers whose reads show libraries and scripts. Those have a limit in total, and are not interrupted."""
WAYS = ("{}", "SET a 1;{}", "MULTI;{};EXEC", "MULTI;SET a 1;{};INCR b;EXEC")
"""Ways in which a read runs. Behind a write it is part of an entry, where `find` unpacks and copies."""


def writes(count: int) -> list[Args]:
    """Return requests that create `KEYS` anew with `count` elements each."""
    names = [b"%d" % number for number in range(1, count + 1)]
    pairs = [word for name in names for word in (name, name)]
    return [
        [b"DEL", *KEYS],
        [b"SET", b"string", b"ab" * count],
        [b"PFADD", b"counter", *names],
        [b"HSET", b"hash", *pairs],
        [b"HSET", b"expiring", *pairs],
        [b"HEXPIRE", b"expiring", b"99999", b"FIELDS", b"%d" % count, *names],
        b"HEXPIRE expiring 2 FIELDS 1 3".split(),
        [b"RPUSH", b"list", *names],
        [b"SADD", b"set", b"word", *names],
        [b"SADD", b"numbers", *names],
        [b"ZADD", b"zset", *pairs],
        [b"GEOADD", b"geo", *(word for name in names for word in (b"1", b"1.0" + name, name))],
        *([b"XADD", b"stream", name, b"field", name] for name in names),
        [b"JSON.SET", b"json", b"$", b'{"a":[%b]}' % b",".join(b'{"n":%b,"s":"x"}' % name for name in names)],
        [b"BF.MADD", b"bloom", *names],
        b"XGROUP CREATE stream g 0".split(),
        b"XREADGROUP GROUP g c STREAMS stream >".split(),
        b"FT.CREATE 0 PREFIX 2 hash expiring SCHEMA 1 AS g TAG 2 TEXT 3 NUMERIC".split(),
    ]


def filled(count: int) -> Database:
    db = Keyspace().database(0)
    db.accesses = AccessFrequencies(0)
    db.keyspace.applying = True
    for args in writes(count):
        find(args).handler(db, args, 1)
    db.keyspace.applying = False
    return db


def words(request: Args, many: int) -> Args:
    """Return a request for values with so many elements."""
    args: Args = []
    for word in request:
        args += [b"1"] * many if word == b"MANY" else [word.replace(b"HUGE", b"%d" % many)]
    return args


@runs_reads
def read(db: Database, args: Args) -> int:
    """Run a read as `Reads.execute` does, and return the size of its reply."""
    command = find(args)
    return len(replies.encode(command.handler(db, args, 1), 3))


def is_plain_read(command: Command) -> bool:
    is_leaf = not command.subcommands and not command.name.endswith("|HELP")
    return command.route is READ and is_leaf and not command.runs_lua and not command.name.startswith(LUA)


@cache
def requests() -> dict[str, list[Args]]:
    """Return valid requests of each read: for each key, the one with the longest reply."""
    db = filled(9)
    tails = [tail.split() for tail in TAILS.encode().replace(b"\n", b";").split(b";")]
    found: dict[str, list[Args]] = {}
    for command in filter(is_plain_read, every()):
        best: dict[bytes, tuple[int, Args]] = {}
        name = command.name.encode().split(b"|")
        has_keys = command.keys != NO_KEYS or command.find_keys is not None
        for key, head, tail in product(KEYS if has_keys else KEYS[:1], HEADS if has_keys else [""], tails):
            request = [*name, *head.encode().replace(b"KEY", key).split(), *tail]
            args = words(request, 9)
            if command.minimum <= len(args) <= command.maximum:
                with contextlib.suppress(CommandError):
                    size = len(replies.encode(command.handler(db, args, 1)))
                    if key in command.key_args(args) or not has_keys:
                        best[key] = max(best.get(key, (0, [])), (size, request))
        found[command.name] = [request for _, request in best.values()]
    return found


@pytest.mark.extended
def test_each_read_has_a_request() -> None:
    lacking = [name for name, each in requests().items() if not each]
    assert lacking == ["OBJECT|IDLETIME"], "add to `TAILS`; IDLETIME needs another eviction policy"


# -- no mark is missing

COUNT = 1_200


@pytest.mark.slow
def test_no_read_delays_its_interruption_by_a_loop_over_its_data() -> None:
    db = filled(COUNT)
    for number in range(COUNT):  # one slot with many keys, of which one has a deadline
        db.set(b"{a}%d" % number, b"")
    db.set_deadline(b"{a}0", 1 << 50)
    db.keyspace.stamp_ms = db.keyspace.now_ms = 5_000  # a field of `expiring` has expired
    too_long = {}
    for request in in_turn([*chain.from_iterable(requests().values())], 0, parts_in_ci=3):
        wait = Wait()
        with at_each_step(wait.step):
            read(db, words(request, COUNT))
        if wait.longest[0] >= COUNT:
            too_long[b" ".join(request)] = wait.longest
    assert too_long == {}, "mark these functions as `interruptible`, if they change nothing"


# -- no mark is wrong


def ask(client: Client, way: str, args: Args) -> list[Any]:
    """Send a read in one of the `WAYS`, and return the replies with those of a transaction in its place."""
    client.raw(b"".join(encode(args if each == "{}" else each.split()) for each in way.split(";")))
    client.node.cluster.advance(100)  # an interruption holds further reads until the Raft timer's turn
    found = client.take()
    return found[-1] if "EXEC" in way else found


@cache
def stores(code: CodeType) -> bool:
    """Return whether a function assigns to attributes or items of objects that it has not created itself."""
    is_new = code.co_name in ("__init__", "rebuilt", "from_pieces")
    return not is_new and any(
        each.opname in ("STORE_ATTR", "STORE_SUBSCR") for each in get_instructions(code)
    )


class Interrupter:
    """Delivers one signal for each request.

    Drawn steps alone would seldom meet the few lines that change something. So the signal comes earlier at
    such a line, until it has come at each of them.
    """

    def __init__(self, leader: VirtualNode, chance: Random) -> None:
        self._leader = leader
        self._chance = chance
        self.tried: set[tuple[CodeType, int]] = set()
        """Such lines at which the signal has come."""
        self._left = 0
        """Steps until the signal; negative once it has come."""

    def ask(self, client: Client, way: str, args: Args, *, draws: bool) -> list[Any]:
        self._left = round(2 ** self._chance.uniform(3, 10)) if draws else sys.maxsize
        with at_each_step(self._step):
            return ask(client, way, args)

    def _step(self, frame: FrameType, event: str) -> None:
        self._left -= 1
        if self._left < 0:
            return
        line = frame.f_code, frame.f_lineno
        is_change = stores(frame.f_code) and frame is not reader_of(frame) and unfinished_frame(frame)
        if is_change and line not in self.tried:
            self.tried.add(line)
            self._left = 0
        if not self._left:
            signal(self._leader, frame, self._leader.server.reads.timer.limit_s)


def images(capture: Capture) -> list[object]:
    found: list[object] = [step for step in capture.walk() if step[1] is not None]
    capture.end()
    return found


@pytest.mark.slow
def test_an_interrupted_read_changes_no_digest_snapshot_or_later_reply(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The smaller values are packed at once. The larger ones have blocks, and indexes that a read builds.
    for name, value in {
        "keyspace.keyspace.UNPACKED_MAX": 0, "types.packing.ELEMENTS_MAX": 10, "types.packing.SMALL_ITEMS": 4,
        "types.lists.BLOCK": 4, "types.zsets.BLOCK": 4,
    }.items():  # fmt: skip
        monkeypatch.setattr(f"ironkv.state.{name}", value)
    follower = cluster.followers()[0]
    writer = leader.client()
    client = leader.client()
    witness = follower.client()
    writer.ask("CONFIG SET maxmemory-policy allkeys-lfu stream-node-max-entries 3")
    client.ask("CLIENT TRACKING ON")
    chance = Random(1)
    interrupter = Interrupter(leader, chance)
    ended = set()
    # The first two meet each line that changes something when a read finds a value within an entry.
    cases = [(b"LINDEX list 3".split(), count, WAYS[-1], False) for count in (5, 20)]
    reads = in_turn([*filter(None, requests().values())], 0, parts_in_ci=3)
    for each in reads:
        request = chance.choice(each)
        ways = [way for way in WAYS if "MULTI" not in way or "no_multi" not in find(request).flags]
        cases.append((request, chance.choice((5, 20)), chance.choice(ways), True))
    for request, count, way, draws in cases:
        args = words(request, count)
        name = find(args).name
        tried = -1
        while tried < len(interrupter.tried):  # again, as long as the request has lines that are new
            tried = len(interrupter.tried)
            writer.raw(b"".join(map(encode, writes(count))))
            cluster.settle()
            captures = Capture(leader.keyspace), Capture(follower.keyspace)
            found = interrupter.ask(client, way, args, draws=draws)
            if isinstance(found, str):  # the dry run of the read was aborted, and the transaction with it
                found = [found.partition("discarded because of: ")[2]]
                assert is_ended(found[0])
            else:
                assert len(found) == len({*way.split(";")} - {"MULTI", "EXEC"})
            assert not any("internal error" in str(reply) for reply in found)
            if any(map(is_ended, found)):
                ended.add(name)
            if "RAND" not in name and not name.startswith(("OBJECT", "MEMORY", "XINFO", "XPENDING")):
                for node in (leader, follower):
                    monkeypatch.setattr(node.group, "may_read", lambda accepts_stale=False: True)
                    node.keyspace.now_ms = node.keyspace.stamp_ms
                assert ask(client, "{}", args) == ask(witness, "{}", args), request
            writer.ask("RPUSH list x", "HSET hash x x", "SADD set x", "SADD numbers 0", "ZADD zset 0 x")
            cluster.advance(100)
            assert images(captures[0]) == images(captures[1]), request
    assert digest_of_keyspace(leader.keyspace) == digest_of_keyspace(follower.keyspace)
    assert {"touch", "_detach", "add"} <= {code.co_name for code, _ in interrupter.tried}
    assert len(ended) > len(reads) // 3


# -- the rule itself


def test_code_without_a_mark_finishes_before_the_interruption() -> None:
    done = []

    @interruptible
    def compute() -> None:
        done.append("inner")

    def change() -> None:
        done.append("begun")
        compute()
        done.append("finished")

    @runs_reads
    def reader() -> None:
        handler()

    @interruptible
    def handler() -> None:
        change()
        done.append("continued")

    def step(frame: FrameType, event: str) -> None:
        if frame.f_code.co_name == "compute":
            interrupt(frame, Ended)

    with pytest.raises(Ended), at_each_step(step):
        reader()
    assert done == ["begun", "inner", "finished"]
