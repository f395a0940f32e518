"""Files and payloads of newer versions: Redis 7.4 to 8.10 and Valkey 9."""

import io
from struct import pack

import pytest

from ironkv.state.rdb import file
from ironkv.state.rdb.file import RdbKey, UnsupportedKey
from ironkv.state.rdb.formats import listpack
from ironkv.state.rdb.formats.checksum import crc64
from ironkv.state.rdb.formats.corrupt import Corrupt, Unsupported
from ironkv.state.rdb.formats.writer import length, string
from tests.state.commands.local import Local
from tests.support.rdb_files import ARRAY, KEY, sealed, whole

META = b"\xf3\x02ABCD\x05\x02xy\x02\x07\x00EFGH\x04" + bytes(8) + b"\x00"
"""What two modules have attached to a key: a string and an integer, and a double."""
MODULE = (
    b"\x07\x03bad\x81"
    + (0x4_0000_0000_0003).to_bytes(8, "big")
    + b"\x02\x05\x05\x01x\x03"
    + bytes(4)
    + b"\x00"
)
EMPTY = {
    "list": b"\x01\x01e\x00",
    "set": b"\x02\x01e\x00",
    "zset": b"\x05\x01e\x00",
    "hash": b"\x04\x01e\x00",
    "quicklist": b"\x12\x01e\x00",
    "listpack": b"\x10\x01e" + string(listpack.write([])),
    "quicklist of empty nodes": b"\x12\x01e\x01\x02" + string(listpack.write([])),
}


def valkey(body: bytes) -> io.BytesIO:
    data = b"VALKEY080" + body + b"\xff"
    return io.BytesIO(data + crc64(data).to_bytes(8, "little"))


@pytest.mark.parametrize("version", [b"0012", b"0013", b"0014", b"0015"])
def test_files_of_newer_versions_are_read(version: bytes) -> None:
    data = whole(b"\xf4\x05\x02\x01" + META + KEY + KEY, version)
    file.verify(data)
    data.seek(0)
    reading = file.read(data)
    assert list(reading) == 2 * [RdbKey(0, b"k", b"v", None)]
    assert reading.version == int(version)


def test_files_of_valkey_9_are_read() -> None:
    data = valkey(b"\xfa\x0avalkey-ver\x059.0.0" + b"\xf4\x05\x02\x01" + KEY)
    file.verify(data)
    data.seek(0)
    reading = file.read(data)
    assert list(reading) == [RdbKey(0, b"k", b"v", None)]
    assert reading.aux == {b"valkey-ver": b"9.0.0"}


def test_damaged_file_of_valkey_is_found_by_its_checksum() -> None:
    data = bytearray(valkey(KEY).getvalue())
    data[-10] ^= 1
    with pytest.raises(Corrupt, match="checksum"):
        file.verify(io.BytesIO(data))


def test_slots_that_were_being_imported_are_refused() -> None:
    slots = b"\xf3" + string(b"j" * 40) + b"\x01\x00\x05"
    with pytest.raises(Corrupt, match="finish or cancel the migration of slots"):
        list(file.read(valkey(slots + KEY)))


@pytest.mark.parametrize(("key", "what"), [(MODULE, "the module"), (ARRAY, "an array")])
def test_key_of_a_missing_type_is_refused_by_name_or_skipped(key: bytes, what: str) -> None:
    body = b"\xfe\x02" + KEY + b"\xfc" + bytes(8) + key + KEY
    with pytest.raises(
        Unsupported, match=rf"at byte \d+: key b'{key[2:5].decode()}' in database 2 is .*{what}"
    ):
        list(file.read(whole(body, b"0015")))
    skipped: list[UnsupportedKey] = []
    assert list(file.read(whole(body, b"0015"), skipped.append)) == 2 * [RdbKey(2, b"k", b"v", None)]
    assert [(each.db, each.key) for each in skipped] == [(2, key[2:5])]
    assert what in skipped[0].what


@pytest.mark.parametrize("kind", [23, 33, 64])
def test_unknown_type_is_refused_with_the_name_of_the_key(kind: int) -> None:
    with pytest.raises(Corrupt, match=rf"key b'new' in database 0: {kind} is .*a value type"):
        list(file.read(whole(bytes((kind,)) + b"\x03new\x01\x01", b"0015"), print))


def test_a_type_of_valkey_is_refused_in_a_file_of_redis() -> None:
    hash_2 = b"\x16\x01h\x01\x01f\x01v" + b"\xff" * 8
    with pytest.raises(Corrupt, match="release candidates"):
        list(file.read(whole(hash_2, b"0012")))


@pytest.mark.parametrize("name", EMPTY)
def test_keys_without_elements_are_skipped(name: str) -> None:
    reading = file.read(whole(EMPTY[name] + KEY))
    assert list(reading) == [RdbKey(0, b"k", b"v", None)]
    assert reading.empty_keys == 1
    body = EMPTY[name][:1] + EMPTY[name][3:]
    assert Local().ask([b"RESTORE", b"e", b"0", sealed(body)]) == b"-ERR Bad data format\r\n"


# -- hashes with templates (Redis 8.10)

TEMPLATE = b"\xf2\x07\x02\x01a\x02id"


@pytest.mark.parametrize(
    "value",
    [
        b"\x1e\x01h" + string(listpack.write([b"7", b"1", b"x"])),
        b"\x20\x01h\x07\x011\x01x",
        b"\x1d\x01h\x00" + string(listpack.write([b"a", b"id"])) + string(listpack.write([b"9", b"1", b"x"])),
        b"\x1f\x01h\x01\x02\x01a\x02id\x011\x01x",
    ],
)
def test_hashes_with_templates_are_read(value: bytes) -> None:
    ((_, key, found, _),) = file.read(whole(TEMPLATE + value, b"0015"))
    assert key == b"h"
    assert found.pairs() == {b"a": b"1", b"id": b"x"}  # type: ignore[union-attr]


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        (b"\x20\x01h\x08\x011\x01x", "template that does not exist"),
        (b"\x1e\x01h" + string(listpack.write([b"x", b"1", b"x"])), "template that does not exist"),
        (b"\x1e\x01h" + string(listpack.write([b"7", b"1"])), "as many values"),
        (b"\x1f\x01h\x02", "not a format"),
        (b"\x1f\x01h\x01\x02\x01a\x01a\x011\x012", "same element twice"),
    ],
)
def test_invalid_hash_with_a_template_is_refused(value: bytes, reason: str) -> None:
    with pytest.raises(Corrupt, match=reason):
        list(file.read(whole(TEMPLATE + value, b"0015")))


# -- payloads


def _restored(payload: bytes) -> Local:
    local = Local(now_ms=5_000)
    assert local.ask([b"RESTORE", b"k", b"0", payload]) == b"+OK\r\n"
    return local


@pytest.mark.parametrize("version", [0, 10, 12, 13, 14, 15, 80])
def test_payloads_of_newer_versions_are_restored(version: int) -> None:
    assert _restored(sealed(b"\x00\x01v", version)).do("GET k") == b"v"


def test_payload_with_data_of_modules_is_restored() -> None:
    assert _restored(sealed(META + b"\x00\x01v", 13)).do("GET k") == b"v"


def test_payload_of_a_hash_with_a_template_is_restored() -> None:
    local = _restored(sealed(b"\x1f\x01\x02\x01a\x02id\x011\x01x", 15))
    assert local.do("HGET k id") == b"x"


@pytest.mark.parametrize("body", [b"\x20\x07\x011", ARRAY[:1] + ARRAY[5:], MODULE[:1] + MODULE[5:], META])
def test_payload_that_cannot_be_a_key_is_refused(body: bytes) -> None:
    local = Local()
    assert local.ask([b"RESTORE", b"k", b"0", sealed(body, 15)]) == b"-ERR Bad data format\r\n"


# -- streams (Redis 8.6 and 8.8)


def _id(number: int) -> bytes:
    return number.to_bytes(8, "big") + (1).to_bytes(8, "big")


def _stream(kind: int) -> bytes:
    """Return a stream of three entries. A group has one pending id, and from type 27 on two released ones."""
    entries = [b"3", b"0", b"1", b"f", b"0"]
    for number in range(3):
        entries += [b"2", b"%d" % number, b"0", b"v", b"4"]
    block = string(_id(5)) + string(listpack.write(entries))
    body = b"\x01" + block + length(3) + length(7) + length(1) + length(5) + length(1) + b"\0\0" + length(3)
    released = [6, 7] if kind == 27 else []
    pending = [5, *released]
    body += b"\x01\x01g" + length(7) + length(1) + length(3) + length(len(pending))
    body += b"".join(_id(number) + pack("<q", 1_000) + b"\x02" for number in pending)
    body += b"\x01\x01c" + pack("<qq", 2_000, 1_500) + b"\x01" + _id(5)
    if kind == 27:
        body += length(len(released)) + b"".join(map(_id, released))
    return body + length(86_400) + length(100) + b"\x01\x02p1\x01\x02i1" + length(7) + length(1) + b"\x01\x00"


def test_stream_with_producers_is_read() -> None:
    local = _restored(sealed(b"\x1a" + _stream(26), 13))
    assert local.do("XLEN k") == 3
    assert local.do("XPENDING k g - + 9") == [[b"5-1", b"c", 4_000, 2]]
    facts = local.do("XINFO CONSUMERS k g")[0]
    assert (facts[b"idle"], facts[b"inactive"]) == (3_000, 3_500)


def test_a_miscounted_stream_is_read() -> None:
    body = _stream(26).replace(b"\xff" + length(3) + length(7), b"\xff" + length(5) + length(7))
    assert body != _stream(26)
    assert _restored(sealed(b"\x1a" + body, 13)).do("XLEN k") == 3


def test_released_ids_of_a_stream_can_be_claimed_at_once() -> None:
    local = _restored(sealed(b"\x1b" + _stream(27), 14))
    pending = local.do("XPENDING k g - + 9")
    assert [each[:2] for each in pending] == [[b"5-1", b"c"], [b"6-1", b"released"], [b"7-1", b"released"]]
    assert [each[0] for each in local.do("XAUTOCLAIM k g other 4500 0")[1]] == [b"6-1", b"7-1"]


def test_released_id_that_is_not_pending_is_refused() -> None:
    body = _stream(27).replace(_id(6) + _id(7), _id(6) + _id(8))
    local = Local()
    assert local.ask([b"RESTORE", b"k", b"0", sealed(b"\x1b" + body, 14)]) == b"-ERR Bad data format\r\n"


# -- hostile sizes


def test_string_of_a_huge_size_is_refused_before_it_is_read() -> None:
    class Endless(io.RawIOBase):
        served = 0

        def read(self, size: int = -1) -> bytes:
            self.served += size
            assert self.served < 1 << 24
            return bytes(size)

    begin = io.BytesIO(b"REDIS0011\x00\x81" + (1 << 40).to_bytes(8, "big"))
    endless = Endless()

    class Joined(io.RawIOBase):
        def read(self, size: int = -1) -> bytes:
            return begin.read(size) or endless.read(size)

    with pytest.raises(Corrupt, match=r"at byte \d+: .*too long"):
        list(file.read(Joined()))  # type: ignore[arg-type]
