"""Long strings: no command can tell an edited string from plain bytes, and no node copies one unnoticed."""

import ctypes
import tracemalloc
from collections.abc import Iterator
from itertools import islice
from random import Random
from typing import Any

import pytest

from ironkv.errors import CommandError
from ironkv.features.memory import machine_memory
from ironkv.resp.replies import encode
from ironkv.server import admission
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.reply_future import WouldBlock
from ironkv.state.commands.table import WRITE, Args, every, find
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.slot_codec import encode_detached, encode_slot
from ironkv.state.slots import slot_of
from ironkv.state.types.hyperloglog import DENSE_SIZE, EMPTY, HEADER, REGISTERS
from ironkv.state.types.long_strings import LONG_BYTES, PAGE_BYTES, EditedString
from ironkv.storage.snapshots.capture import Capture
from tests.rows import direct
from tests.rows.data import NOW_MS, Data
from tests.rows.requests import Requests, shown
from tests.state.commands.local import Local
from tests.support.virtual_cluster import Maker

MB = 1 << 20
SCRIPT = "EVAL redis.call('setbit','k',ARGV[1],1) 0 "


def outcome(data: Data, args: Args, *, is_edited: bool) -> list[Any]:
    """Run a request on a draft. Return its cost, its reply, and the strings that it leaves."""
    draft = Draft(data.keyspace, NOW_MS, 7)
    draft.read_rng = Random(0)
    db = draft.database(0)
    keys = sorted({*args, b"string:1"})
    for key in keys:
        if is_edited and type(value := db.look_at(key)) is bytes:
            db.update(key, edited := EditedString(bytes(len(value) // 2)))
            edited.overwrite(0, value)
    return run_on(draft, args) + [value for value in map(db.find, keys) if type(value) is bytes]


def run_on(draft: Draft, args: Args) -> list[Any]:
    row = find(args)
    db = draft.database(0)
    draft.applying = row.route is WRITE
    try:
        row.verify(args, draft)
        return [row.allocates and row.allocates(db, args), encode(row.handler(db, args, NOW_MS))]
    except (CommandError, WouldBlock) as error:
        return [str(error)]


def requests_on_strings(data: Data, strings: list[bytes]) -> Iterator[Args]:
    yield b"SORT list GET string:*".split()
    yield b"SORT list BY string:* ALPHA GET string:* STORE new".split()
    for row in filter(direct.runs_alone, every()):
        for args in islice(Requests(row, data, 0).ordinary(), 12):
            if direct.has_arity(row, args) and len(args) < 50 and (keys := keys_of(row, args)):
                for key in strings:
                    for replaced in {keys[0], keys[-1]}:
                        yield [key if word == replaced else word for word in args]


@pytest.mark.extended
def test_no_row_can_tell_an_edited_string_from_bytes() -> None:
    data = Data(10)
    differing = {
        find(args).name: shown(args)
        for args in requests_on_strings(data, [b"long", b"number", b"hyperloglog"])
        if outcome(data, args, is_edited=True) != outcome(data, args, is_edited=False)
    }
    assert differing == {}


def is_hashed(value: bytes) -> bool:
    """Return whether CPython has cached a hash in a string. It lies directly in front of the contents."""
    address = id(value) + bytes.__basicsize__ - 1 - ctypes.sizeof(ctypes.c_ssize_t)
    return ctypes.c_ssize_t.from_address(address).value != -1


@pytest.mark.extended
def test_no_row_hashes_a_long_string_or_makes_it_an_element() -> None:
    """S2. A string that only keys refer to cannot be hashed later as a member, a field or a name either."""
    assert DENSE_SIZE < LONG_BYTES
    data = Data(10)
    value = EMPTY[:HEADER].ljust(HEADER + REGISTERS, b"\0")  # even PFCOUNT accepts it
    value = value[: HEADER - 1] + b"\x80" + value[HEADER:]
    assert len(value) >= LONG_BYTES
    for key in b"long", b"string:1":
        data.db.set(key, value)
    for args in requests_on_strings(data, [b"long"]):
        draft = Draft(data.keyspace, NOW_MS, 7)
        run_on(draft, args)
        for stored in map(draft.database(0).look_at, args):
            if hasattr(stored, "pieces"):
                assert not any(item is value for piece in stored.pieces(100) for item in piece), shown(args)
        assert not is_hashed(value), shown(args)
    hash(value)
    assert is_hashed(value)


def test_edits_reach_no_reply_snapshot_draft_or_other_key() -> None:
    choose = Random(0)
    local = Local(NOW_MS)
    model = bytearray(choose.randbytes(LONG_BYTES + 7))
    local.reply([b"SET", b"k", bytes(model)])
    edited = EditedString(bytes(model))
    values = local.db.values[slot_of(b"k")]
    for turn in range(400):
        before = bytes(model)
        # One holder at a time, because the copy for one would protect the others, too.
        holder = turn % 8
        image = encode_detached(values, None) if holder == 0 else None
        reply = local.do("GET k") if holder == 1 else None
        unsent = memoryview(values[b"k"]) if holder == 2 else None
        on_draft = EditedString(values[b"k"]) if holder == 3 else None
        if holder == 4:
            local.do("COPY k other REPLACE")
        elif holder == 5:
            local.db.set(b"other", values[b"k"])
        offset, start, stop = (choose.randrange(len(model) + 2 * PAGE_BYTES) for _ in range(3))
        data = choose.randbytes(choose.choice((1, 9, PAGE_BYTES, 3 * PAGE_BYTES)))
        model = model.ljust(offset, b"\0")
        model[offset : offset + len(data)] = data
        edited.overwrite(offset, data)
        address = id(values[b"k"])
        local.reply([b"SETRANGE", b"k", b"%d" % offset, data])
        if holder > 5 and len(model) == len(before):
            assert id(values[b"k"]) == address
        assert local.do("GET k") == model == edited[:]
        assert edited[start:stop] == model[start:stop]
        assert edited[start % len(model)] == model[start % len(model)]
        assert edited[start : max(0, start - 2)] == b""
        assert reply in (None, before)
        assert unsent in (None, before)
        assert on_draft is None or on_draft[:] == before
        assert holder not in (4, 5) or local.do("GET other") == before
        assert image is None or [*image] == [*encode_slot({b"k": before}, None)]


def test_edit_is_in_the_next_snapshot_but_not_in_a_running_one() -> None:
    def images(capture: Capture) -> bytes:
        return b"".join(part[1] for _, part in capture.walk() if part)

    local = Local(NOW_MS)
    local.do(f"SETRANGE k {LONG_BYTES} early")
    running = Capture(local.keyspace)
    local.do(f"SETRANGE k {LONG_BYTES} later")
    assert b"early" in images(running)
    assert b"later" in images(Capture(local.keyspace))


@pytest.mark.extended
@pytest.mark.parametrize("way", ["{}", "MULTI; {}; EXEC", f"MULTI; {SCRIPT}77; {{}}; EXEC"])
@pytest.mark.parametrize("maxmemory", ["0", "1gb"])
def test_no_node_copies_a_long_string(make_cluster: Maker, way: str, maxmemory: str) -> None:
    cluster = make_cluster(3).boot()
    client = cluster.elect().client()
    requests = (
        "STRLEN k; SETBIT k 5 1; EXPIRE k 99; GETBIT k 5; SETRANGE k 9 x; GETRANGE k 0 9; APPEND k x; "
        "BITCOUNT k 0 9; BITPOS k 1 0 9; BITFIELD k INCRBY u8 0 1 INCRBY u8 8 1; GET other; TYPE k"
    )
    tracemalloc.start()
    try:
        client.ask(f"CONFIG SET maxmemory {maxmemory}", f"SETRANGE k {8 * MB} x", "EVAL return 0")
        cluster.advance(200)
        tracemalloc.reset_peak()
        before = tracemalloc.get_traced_memory()[0]
        replies = client.ask(*way.format(requests).split("; "))
        cluster.advance(200)
        assert tracemalloc.get_traced_memory()[1] - before < 4 * MB
    finally:
        tracemalloc.stop()
    assert str(8 * MB + 2) in str(replies)


@pytest.mark.parametrize(
    ("pair", "is_new"),
    [
        ("SETBIT k {} 1; GET k", False),
        ("SETBIT k {} 1; MGET other k", False),
        ("SETBIT k {} 1; GETEX k", False),
        (SCRIPT + "{}; GET k", False),
        ("SETBIT k {} 1; MULTI; GET k; EXEC", False),
        ("MULTI; SETBIT k {} 1; GET k; EXEC", False),
        ("SETBIT k {} 1; GET k", True),
        ("SETBIT k {} 1; MULTI; GET k; EXEC", True),
    ],
)
def test_replies_of_one_entry_hold_few_copies(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, pair: str, is_new: bool
) -> None:
    node = make_cluster(1).boot().elect()
    client = node.client()
    lines = [f"SETRANGE k {3 * MB} x", *"; ".join(map(pair.format, range(6))).split("; ")]
    if not is_new:
        client.ask(lines.pop(0))
    monkeypatch.setattr(admission, "ENTRY_WORK_NS", 6 * MB)
    first = node.keyspace.applied_index
    client.send(*lines)
    node.cluster.advance(100)
    assert len(client.take()) == len(lines)
    assert node.keyspace.applied_index - first >= 3


@pytest.mark.parametrize(
    ("read", "free_mb", "fits"),
    [("STRLEN", 20, True), ("GET", 20, False), ("GETEX", 20, False), ("STRLEN", 3, False)],
)
def test_copies_for_replies_and_for_a_snapshot_need_room(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, read: str, free_mb: int, fits: bool
) -> None:
    client = make_cluster(1).boot().elect().client()
    client.ask(f"SETRANGE k {4 * MB} x")
    monkeypatch.setattr(machine_memory, "available_bytes", lambda unused: free_mb * MB)
    client.node.server.admission.forget()
    client.ask("SET other 1")
    client.send("MULTI", *["APPEND k x", f"{read} k"] * 12, "EXEC").node.cluster.advance(50)
    assert ("OOM" not in client.take()[-1]) is fits
