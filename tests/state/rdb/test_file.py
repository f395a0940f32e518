"""Opcodes and errors in RDB files."""

import io

import pytest

from ironkv.state.rdb import file
from ironkv.state.rdb.file import RdbKey
from ironkv.state.rdb.formats.checksum import crc64
from ironkv.state.rdb.formats.corrupt import Corrupt
from tests.support.rdb_files import KEY, whole


def test_checksum_equals_that_of_redis() -> None:
    assert crc64(b"123456789") == 0xE9C6D914C4B8D9CA
    assert crc64(b"6789", crc64(b"12345")) == crc64(b"123456789")


@pytest.mark.parametrize(
    ("before", "expected"),
    [
        (b"", RdbKey(0, b"k", b"v", None)),
        (b"\xfe\x03", RdbKey(3, b"k", b"v", None)),
        (b"\xfe\x03\xfb\x01\x00", RdbKey(3, b"k", b"v", None)),
        (b"\xfc" + (1_700_000_000_123).to_bytes(8, "little"), RdbKey(0, b"k", b"v", 1_700_000_000_123)),
        (b"\xfd" + (1_700_000_000).to_bytes(4, "little"), RdbKey(0, b"k", b"v", 1_700_000_000_000)),
        (b"\xf8\x40\xff", RdbKey(0, b"k", b"v", None)),
        (b"\xf9\xff", RdbKey(0, b"k", b"v", None)),
        (b"\xf5\x04code", RdbKey(0, b"k", b"v", None)),
        (
            b"\xf7\x01\x02\x05\x01\x07\x04" + bytes(8) + b"\x03" + bytes(4) + b"\x05\x01x\x00",
            RdbKey(0, b"k", b"v", None),
        ),
    ],
)
def test_opcodes_before_a_key_are_read(before: bytes, expected: RdbKey) -> None:
    assert list(file.read(whole(before + KEY))) == [expected]


def test_expiry_time_applies_to_one_key_only() -> None:
    body = b"\xfc" + bytes(8) + KEY + KEY
    assert [item.deadline_ms for item in file.read(whole(body))] == [0, None]


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (io.BytesIO(b"not a file of Redis"), "does not begin with REDIS"),
        (whole(KEY, b"0016"), "RDB version 16"),
        (whole(KEY, b"0000"), "RDB version 0"),
        (whole(b"\xf6\x01x"), "release candidates"),
        (whole(b"\xf7\x01\x09"), "not an opcode of module data"),
        (whole(b"\x08\x01k\x01v"), "0x08 is neither a value type"),
        (whole(b"\x81\x01k\x01v"), "0x81 is neither a value type"),
        (whole(KEY + b"\x07\x01m\x01"), "module"),
        (whole(b"\x12\x01l\x01\x02\x00"), "a node of a list is empty"),
    ],
)
def test_invalid_file_is_refused_with_position_and_reason(data: io.BytesIO, reason: str) -> None:
    with pytest.raises(Corrupt, match=rf"at byte \d+: .*{reason}"):
        list(file.read(data))


def test_files_before_version_5_have_no_checksum() -> None:
    assert len(list(file.read(io.BytesIO(b"REDIS0004" + KEY + b"\xff")))) == 1


def test_a_large_file_is_read_in_pieces() -> None:
    class Counting(io.BytesIO):
        maximum = 0

        def read(self, size: int | None = -1) -> bytes:
            assert size in range(1, 1 << 20)
            return super().read(size)

    out = io.BytesIO()
    keys = [(n % 16, b"key:%d" % n, b"%d" % n * (n % 300), None) for n in range(20_000)]
    assert file.write(out, keys) == len(keys)
    assert list(file.read(Counting(out.getvalue()))) == keys
