"""RDB types for hashes with field deadlines: those of Redis 7.4 (24, 25) and of Valkey 9 (22)."""

import io
from struct import pack

import pytest

from ironkv.modules.migration.cli import import_target
from ironkv.state.rdb import file, payload
from ironkv.state.rdb.formats import listpack
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.writer import length, string
from tests.state.commands.local import Local
from tests.support.rdb_files import sealed

NOW_MS = 1_700_000_000_000
SOON = NOW_MS + 5_000
LATER = NOW_MS + 90_000

BODIES = {
    "24": b"\x18" + pack("<q", SOON) + b"\x03" + b"\x00" + string(b"a") + string(b"1")
    + length(LATER - SOON + 1) + string(b"b") + string(b"2") + length(1) + string(b"c") + string(b"3"),
    "25": b"\x19" + pack("<q", SOON)
    + string(listpack.write([b"c", b"3", b"%d" % SOON, b"b", b"2", b"%d" % LATER, b"a", b"1", b"0"])),
    "22 of Valkey": b"\x16\x03" + string(b"a") + string(b"1") + pack("<q", -1)
    + string(b"b") + string(b"2") + pack("<q", LATER) + string(b"c") + string(b"3") + pack("<q", SOON),
}  # fmt: skip


@pytest.mark.parametrize("name", BODIES)
def test_field_deadlines_are_restored(name: str) -> None:
    local = Local(now_ms=NOW_MS)
    assert (
        local.ask([b"RESTORE", b"h", b"0", sealed(BODIES[name], version=80 if "Valkey" in name else 12)])
        == b"+OK\r\n"
    )
    assert local.do("HGETALL h") == {b"a": b"1", b"b": b"2", b"c": b"3"}
    assert local.do("HPEXPIRETIME h FIELDS 3 a b c") == [-1, LATER, SOON]
    local.now_ms = SOON
    assert local.do("HLEN h") == 2
    local.now_ms = LATER + 5_000
    local.do("SET x y")
    local.keyspace.purge(10)
    assert len(local.db.find(b"h")) == 1


@pytest.mark.parametrize(("longest", "kind"), [(1, 25), (65, 24)])
def test_payload_has_field_deadlines(longest: int, kind: int) -> None:
    local = Local(now_ms=NOW_MS)
    local.ask([b"HSET", b"h", b"a", b"v" * longest, b"b", b"2", b"c", b"3", b"d", b"4"])
    local.do("HPEXPIRE h 90000 FIELDS 1 b")
    local.do("HPEXPIRE h 5000 FIELDS 2 c d")
    local.do("HPEXPIRE h 100 FIELDS 1 d")
    local.now_ms = NOW_MS + 100
    whole = local.reply([b"DUMP", b"h"])
    assert isinstance(whole, bytes)
    assert (whole[0], whole[-10]) == (kind, 12)
    assert local.reply([b"RESTORE", b"i", b"0", whole])
    assert local.do("HGETALL i") == local.do("HGETALL h")
    assert local.do("HPEXPIRETIME i FIELDS 4 a b c d") == [-1, LATER, SOON, -2]
    local.do("HPERSIST h FIELDS 2 b c")
    without = local.reply([b"DUMP", b"h"])
    assert isinstance(without, bytes)
    assert (without[0] in (4, 16), without[-10]) == (True, 10)


def test_file_has_field_deadlines() -> None:
    local = Local(now_ms=NOW_MS)
    out = io.BytesIO()
    local.do("HSETEX h PX 5000 FIELDS 1 a 1")
    file.write(out, [(0, b"h", local.db.find(b"h"), None)], version=12)
    out.seek(0)
    (item,) = file.read(out)
    assert item.value.deadlines_by_field() == {b"a": SOON}


@pytest.mark.parametrize(
    "body",
    [
        b"\x18" + pack("<q", SOON) + b"\x00",
        b"\x18" + pack("<q", 1 << 50) + b"\x01\x01\x01a\x01b",
        b"\x19" + pack("<q", SOON) + string(listpack.write([b"a", b"1"])),
        b"\x19" + pack("<q", SOON) + string(listpack.write([b"a", b"1", b"x"])),
        b"\x19" + pack("<q", SOON) + string(listpack.write([b"a", b"1", b"-5"])),
        b"\x16\x01\x01a\x01b" + pack("<q", -2),
        b"\x16\x02" + 2 * (b"\x01a\x01b" + pack("<q", SOON)),
    ],
)
def test_invalid_deadlines_are_refused(body: bytes) -> None:
    local = Local(now_ms=NOW_MS)
    assert local.ask([b"RESTORE", b"h", b"0", sealed(body, version=12)]) == b"-ERR Bad data format\r\n"


@pytest.mark.parametrize("name", BODIES)
def test_flipped_or_missing_bytes_are_harmless(name: str) -> None:
    body = BODIES[name]
    for place in range(1, len(body)):
        for spoilt in (body[:place], *(_flipped(body, place, mask) for mask in (0x01, 0x80, 0xFF))):
            try:
                value = payload.load(sealed(spoilt))
            except Corrupt:
                continue
            assert payload.load(payload.dump(value)).pairs() == value.pairs()


def _flipped(body: bytes, place: int, mask: int) -> bytes:
    return body[:place] + bytes((body[place] ^ mask,)) + body[place + 1 :]


def test_large_hash_is_imported_in_parts_with_its_deadlines() -> None:
    local = Local(now_ms=NOW_MS)
    other = Local(now_ms=NOW_MS)
    pairs = [b"%d" % number for number in range(6_000)]
    local.ask([b"HSETEX", b"h", b"PX", b"5000", b"FIELDS", b"3000", *pairs])
    local.do("HPERSIST h FIELDS 1 8")
    commands = [*import_target.parts(b"h", local.db.find(b"h"))]
    assert len(commands) > 30
    for command in commands:
        other.ask(command)
    assert other.do("HGETALL h") == local.do("HGETALL h")
    assert other.do("HPTTL h FIELDS 2 8 10") == [-1, 5_000]


def test_keyspace_knows_whether_an_export_needs_deadlines_of_fields() -> None:
    local = Local(now_ms=NOW_MS)
    local.do("HSET h a 1")
    assert not local.keyspace.has_field_deadlines()
    local.do("HPEXPIRE h 5000 FIELDS 1 a")
    assert local.keyspace.has_field_deadlines()
    local.do("HPERSIST h FIELDS 1 a")
    assert not local.keyspace.has_field_deadlines()
