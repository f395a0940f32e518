"""A write has the same result, and takes the same steps, wherever it runs.

A node that has loaded a snapshot has other blocks, caches and classes than one that has applied the commands,
and a trial runs on forks. The requests here are random, on few keys and small numbers, so that they meet the
ends of blocks and the limits of encodings all the time.
"""

import re
import sys
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from random import Random
from types import FrameType
from typing import Any, Final

import pytest

from ironkv.errors import CommandError
from ironkv.state.commands.table import WRITE, find
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.size_count import SizeCount
from ironkv.state.keyspace.slot_codec import decode_slot, encode_slot
from ironkv.state.slots import slot_of
from ironkv.state.tables import encoding_limits, feature_level
from ironkv.state.tables.encoding_limits import EncodingLimits
from ironkv.state.types import field_expiry, lists, overlay, zsets
from ironkv.state.types.field_expiry import Deadlines
from ironkv.state.types.stream_blocks import ID_MAX
from tests.profiles import scaled
from tests.state.commands.local import Local

KEY: Final = b"k"
SLOT: Final = slot_of(KEY)
REQUESTS: Final = {
    "stream": """
        XADD k % f v; XADD k %-* f v; XADD k 1-* g v; XADD k MAXLEN ~ # %-* f v; XDEL k % %
        XDEL k TOP; XTRIM k MINID %; XTRIM k MINID TOP; XTRIM k MINID ~ %; XTRIM k MAXLEN #
        XTRIM k MINID % ACKED; XSETID k 99 MAXDELETEDID 0-1; XSETID k %; XSETID k 1; XGROUP CREATE k g 0
        XREADGROUP GROUP g c COUNT # STREAMS k >; XACK k g %; XAUTOCLAIM k g d 0 %; XRANGE k % %
        XREVRANGE k % %; XINFO STREAM k; XLEN k; XTRIM k MAXLEN ~ #
        XADD k 40-* f v & XDEL k TOP & XTRIM k MINID TOP & XSETID k 99 MAXDELETEDID 0-1 & XSETID k #
    """,
    "hash": """
        HSET k # v; HSET k # v # v; HDEL k # #; HINCRBY k # 1; HSETEX k PX %00 FIELDS 2 # 1 # 2; HLEN k
        HPEXPIRE k #00 FIELDS 2 # #; HPERSIST k FIELDS 4 # # # #; HGETEX k PX #000 FIELDS 2 # #; HGETALL k
        HGETDEL k FIELDS 1 #; HPTTL k FIELDS 1 #; OBJECT ENCODING k; COPY k {k}2 REPLACE; RENAME {k}2 k
        DEL k & HSETEX k EX 9 FIELDS 3 0 v 1 v 2 v & HSET k 0 v 1 v & HSET k 2 v & HSET k 0 v 1 v & HLEN k
    """,
    "list": """
        RPUSH k # # #; LPUSH k # # # # # # # # # #; LPUSH k #; RPUSH k #; LPOP k; RPOP k #; LSET k % x
        LREM k # #; LINSERT k AFTER # #; LTRIM k 1 -#; LINDEX k %; LPOS k # RANK 2 MAXLEN %; LRANGE k # %
        OBJECT ENCODING k
    """,
    "set": "SADD k % % %; SADD k #; SADD k x#; SREM k % % x#; SPOP k; SPOP k #; SSCAN k 0; OBJECT ENCODING k",
    "zset": """
        ZADD k # % # % # %; ZADD k 0 %; ZINCRBY k 1 %; ZREM k % %; ZPOPMIN k; ZREMRANGEBYRANK k # #
        ZREMRANGEBYSCORE k # #; ZREMRANGEBYLEX k [# [#; ZRANK k %; ZSCAN k # COUNT 3; OBJECT ENCODING k
    """,
    "string": "PFADD k % %; PFCOUNT k; PFMERGE k {k}2; PFADD {k}2 %; PEXPIRE k %00; PERSIST k; GET k",
}
"""By type. `#` stands for a number below 8, `%` for one below 30, and TOP for the last id of the stream.

Requests that are joined by `&` follow each other. They reach states that chance alone would rarely find.
"""


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (lists, zsets):
        monkeypatch.setattr(module, "BLOCK", 4)
    monkeypatch.setattr(field_expiry, "BLOCK", 1)
    monkeypatch.setattr(overlay, "FEW", 2)
    monkeypatch.setattr(encoding_limits, "active", encoding_limits.DEFAULT)


def requests(kind: str, count: int, *states: Local) -> Iterator[list[bytes]]:
    """Yield random requests. Between them, time passes, expired data is purged, and the limits change."""
    choose = Random(0)
    forms = re.split(r"\s*[;\n]\s*", REQUESTS[kind].strip())
    now_ms = 1
    following: list[str] = []
    for turn in range(count):
        if choose.random() < 0.3:
            size = choose.choice((1, 2, 2, 4, 100))
            encoding_limits.active = EncodingLimits(
                hash_entries=size,
                set_integers=size,
                set_entries=size,
                zset_entries=size,
                list_size=size,
                stream_entries=size,
            )
        now_ms += choose.choice((0, 0, 100, 700))
        for state in states:
            state.now_ms = now_ms
            state.keyspace.advance(now_ms)
            state.keyspace.purge(1)
        following = following or (choose.choice(forms) if turn % 20 else "DEL k").split("&")
        text = following.pop(0)
        text = re.sub("[#%]", lambda sign: str(choose.randrange(8 if sign[0] == "#" else 30)), text)
        if "TOP" in text:
            stream = states[0].db.values[SLOT].get(KEY)
            last_id = 0 if stream is None else stream.last_id
            text = text.replace("TOP", "{}-{}".format(*divmod(last_id, 2**64)))
        yield text.encode().split()


def image_of(local: Local) -> list[bytes]:
    return [*encode_slot(local.db.values[SLOT], local.db.deadlines[SLOT])]


def reload(local: Local) -> None:
    """Replace the keys by those of their image. `slot_codec.reread` would take a hundred times as long."""
    image = image_of(local)
    local.db.values[SLOT] = {}
    local.db.size = SizeCount()
    local.db.field_deadlines = Deadlines()
    decode_slot(local.db, SLOT, image)


@pytest.mark.sweep
@pytest.mark.parametrize("kind", REQUESTS)
def test_results_do_not_depend_on_snapshots(kind: str) -> None:
    applied = Local()
    loaded = Local()
    for args in requests(kind, scaled(6_000, in_ci=1_000), applied, loaded):
        assert applied.ask(args) == loaded.ask(args), args
        assert image_of(applied) == image_of(loaded), args
        reload(loaded)


def test_every_entry_of_a_stream_is_found_by_its_id() -> None:
    local = Local()
    for args in requests("stream", scaled(20_000, in_ci=3_000), local):
        local.reply(args)
        if stream := local.db.values[SLOT].get(KEY):
            for entry in stream.entries.between(0, ID_MAX):
                assert [*stream.entries.between(entry[0], entry[0])] == [entry], args


@pytest.mark.parametrize(("level", "key"), [(feature_level.OLDEST, 10), (feature_level.ORDERED_BLOCKS, 3)])
def test_an_emptied_block_is_replaced_only_from_its_feature_level(level: int, key: int) -> None:
    local = Local(now_ms=1_000)
    local.keyspace.feature_level = level
    for line in (
        "XADD k 10 f v", "XADD k 20 f v", "XDEL k 20", "XTRIM k MINID 15", "XSETID k 30 MAXDELETEDID 1",
        "XSETID k 2", "XADD k 3 f v",
    ):  # fmt: skip
        local.do(line)
    assert local.db.values[SLOT][KEY].entries.keys == [key << 64]


@pytest.mark.parametrize(
    ("level", "encoding"), [(feature_level.OLDEST, b"listpack"), (feature_level.LEVEL, b"hashtable")]
)
def test_a_hash_that_has_had_deadlines_follows_a_lower_limit(level: int, encoding: bytes) -> None:
    local = Local(now_ms=1_000)
    local.keyspace.feature_level = level
    for line in ("HSET k a 1 b 2 c 3", "HEXPIRE k 9 FIELDS 1 a", "HPERSIST k FIELDS 1 a"):
        local.do(line)
    encoding_limits.active = EncodingLimits(hash_entries=2)
    local.do("HSET k a 4 b 5")
    assert local.db.values[SLOT][KEY].encoding() == encoding


def functions_of(action: Callable[[], object]) -> set[str]:
    """Return the functions of the data structures that an action calls."""
    found: set[str] = set()

    def note(frame: FrameType, event: str, _: Any) -> None:
        if event == "call" and frame.f_globals["__name__"].startswith("ironkv.state.types"):
            found.add(frame.f_code.co_qualname)

    sys.setprofile(note)
    try:
        with suppress(CommandError):
            action()
    finally:
        sys.setprofile(None)
    return found


@pytest.mark.parametrize("kind", REQUESTS)
def test_a_trial_runs_every_function_that_apply_runs(kind: str) -> None:
    local = Local()
    keyspace = local.keyspace
    keyspace.applying = True
    for args in requests(kind, scaled(2_000, in_ci=300), local):
        row = find(args)
        if row.route is WRITE:
            draft = Draft(keyspace, keyspace.stamp_ms, keyspace.applied_index)
            draft.applying = draft.repeats_choices = True
            tried = functions_of(partial(row.handler, draft.database(0), args, keyspace.stamp_ms))
            applied = functions_of(partial(row.handler, local.db, args, keyspace.stamp_ms))
            assert applied <= tried, args


@pytest.mark.parametrize("form", ["XADD k * f", "RPUSH k", "LPUSH k", "SADD k", "ZADD k 1", "HSET k f"])
def test_a_plain_write_does_not_copy_what_earlier_ones_have_added(form: str) -> None:
    local = Local(now_ms=1_000)
    head = form.encode().split()
    for number in range(1_000):
        local.reply([*head, b"%d" % number])
    size = 20_000
    tracemalloc.start()
    try:
        for number in range(140):
            args = [*head, b"%d" % number + bytes(size)]
            tracemalloc.reset_peak()
            before, _ = tracemalloc.get_traced_memory()
            local.reply(args)
            assert tracemalloc.get_traced_memory()[1] - before < 10 * size
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(("push", "pop"), [("RPUSH", "RPOP"), ("LPUSH", "LPOP")])
def test_no_length_of_a_list_makes_every_push_lose_its_index(push: str, pop: str) -> None:
    """At which length that would happen depends on the blocks, so a trial would not speak for a follower."""
    local = Local(now_ms=1_000)
    local.do(f"{push} k" + " x" * 200)
    for _ in range(3 * lists.BLOCK):
        local.do(f"{push} k x")
        losses = 0
        for line in [f"{push} k x", f"{pop} k"] * 5:
            local.do("LSET k 100 y")
            local.do(line)
            losses += local.db.values[SLOT][KEY]._positions is None
        assert losses <= 1
