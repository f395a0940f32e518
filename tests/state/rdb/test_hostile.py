"""Invalid RDB data: the reader refuses it, or returns a value that works."""

import io
import os
from collections.abc import Iterator
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ironkv.state.rdb import file, payload
from ironkv.state.rdb.formats import reader
from ironkv.state.rdb.formats.checksum import crc64
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.lzf import decompress
from ironkv.state.rdb.formats.reader import ByteSource
from ironkv.state.rdb.formats.writer import length, string
from ironkv.state.rdb.values import decode, encode
from ironkv.state.rdb.versions import is_type
from tests.state.commands.local import Local
from tests.state.rdb.keys import MAKERS, seen
from tests.support.rdb_files import sealed

MASKS = (0x01, 0x80, 0xFF)
ALL = "IRONKV_EXAMPLES" in os.environ
"""True in a nightly run: damage each byte in all ways, not only in one."""
LOCAL = Local(now_ms=1_700_000_000_000)
"""Shared by thousands of payloads: a keyspace of its own for each would take more time than RESTORE."""


def _restored(body: bytes) -> None:
    """Check that RESTORE refuses the payload, or that it creates a key that clients can read and dump."""
    LOCAL.ask([b"DEL", b"k"])
    reply = LOCAL.ask([b"RESTORE", b"k", b"0", sealed(body)])
    if reply != b"+OK\r\n":
        assert reply == b"-ERR Bad data format\r\n"
        assert LOCAL.db.find(b"k") is None
        return
    assert seen(LOCAL.ask, b"k")
    again = LOCAL.ask([b"DUMP", b"k"])
    assert again.startswith(b"$")


def _bodies() -> Iterator[bytes]:
    for maker in MAKERS:
        for size in (1, 5, 130):
            local = Local(now_ms=1_700_000_000_000)
            for command in maker(b"k", Random(size), size):
                local.ask(command)
            for version in (10, 11):
                yield encode(local.db.find(b"k"), version)[:250]


@pytest.mark.sweep
@pytest.mark.parametrize("body", sorted(set(_bodies())), ids=lambda body: f"{body[0]}-{crc64(body) % 9973}")
def test_flipped_or_missing_bytes_are_harmless(body: bytes) -> None:
    for place in range(len(body)):
        for mask in MASKS if ALL else (MASKS[place % len(MASKS)],):
            _restored(body[:place] + bytes((body[place] ^ mask,)) + body[place + 1 :])
        _restored(body[:place])


@pytest.mark.sweep
@pytest.mark.parametrize("kind", range(256))
def test_very_short_values_of_every_type_are_harmless(kind: int) -> None:
    for body in (
        b"",
        b"\0",
        b"\1",
        b"\1\0",
        b"\1\1\0",
        b"\x80\xff\xff\xff\xff",
        b"\x81" + b"\xff" * 8,
        b"\xc3\x01\x01a",
    ):
        _restored(bytes((kind,)) + body)


@given(st.sampled_from([kind for kind in range(32) if is_type(kind)]), st.binary(max_size=80))
def test_random_values_are_harmless(kind: int, body: bytes) -> None:
    _restored(bytes((kind,)) + body)


@given(st.sampled_from([9, 10, 11, 12, 13, 16, 17, 20]), st.binary(max_size=60))
def test_random_blobs_are_harmless(kind: int, blob: bytes) -> None:
    _restored(bytes((kind, len(blob))) + blob)


@given(st.binary(max_size=60), st.integers(0, 300))
def test_decompressed_strings_have_the_declared_size(data: bytes, size: int) -> None:
    try:
        assert len(decompress(data, size)) == size
    except Corrupt:
        pass


def test_huge_declared_size_is_refused_before_allocation() -> None:
    with pytest.raises(Corrupt, match="cannot be"):
        ByteSource(b"\xc3\x03\x81" + (2**60).to_bytes(8, "big") + b"\xe0\xff\x00").string()


def test_strings_are_read_alike_in_bulk_and_one_by_one() -> None:
    """The data may arrive in pieces of any size, and may end within any string."""
    words = [b"", b"x" * 63, b"y" * 64, b"-128", b"127", b"-1", b"128", b"70000", b"z" * 63] * 2
    data = b"".join(map(string, words))
    for size in range(1, len(data) + 1):
        read = io.BytesIO(data).read
        source = ByteSource(more=lambda _, read=read, size=size: read(size))
        assert source.strings(len(words)) == words
        assert source.is_at_end()
        with pytest.raises(Corrupt, match="truncated"):
            ByteSource(data[: size - 1]).strings(len(words))


def test_module_value_is_refused_with_the_module_s_name() -> None:
    name = 0
    letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
    for letter in "ReJSON-RL":
        name = name << 6 | letters.index(letter)
    with pytest.raises(Corrupt, match="ReJSON-RL"):
        decode(7, ByteSource(b"\x81" + (name << 10 | 3).to_bytes(8, "big") + b"\0"))


@pytest.mark.parametrize(
    "spoil",
    [
        lambda whole: b"",
        lambda whole: whole[:9],
        lambda whole: whole[:-1],
        lambda whole: b"x" + whole,
        lambda whole: whole[:-1] + bytes((whole[-1] ^ 1,)),
        lambda whole: sealed(b"\0\1a", version=16),
        lambda whole: sealed(b"\0\1a", version=79),
        lambda whole: sealed(b"\0\1a", version=0xFFFF),
    ],
)
def test_damaged_or_too_new_payload_is_detected(spoil: object) -> None:
    whole = payload.dump(b"value")
    assert payload.is_whole(whole)
    assert not payload.is_whole(spoil(whole))  # type: ignore[operator]


def test_truncated_or_damaged_file_is_refused() -> None:
    out = io.BytesIO()
    file.write(out, [(0, b"k", b"v" * 30, 1_700_000_000_000), (2, b"n", b"12345", None)], aux={"ctime": "1"})
    whole = out.getvalue()
    assert len(list(file.read(io.BytesIO(whole)))) == 2
    for end in range(len(whole)):
        with pytest.raises(Corrupt, match=r"at byte \d+: "):
            list(file.read(io.BytesIO(whole[:end])))
    for place in range(len(whole)):
        flipped = whole[:place] + bytes((whole[place] ^ 0x40,)) + whole[place + 1 :]
        with pytest.raises(Corrupt, match=r"at byte \d+: "):
            list(file.read(io.BytesIO(flipped)))


def test_compressed_strings_of_a_key_are_limited_together(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "STRING_MAX", 1 << 20)
    compressed = b"\x00a" + b"\xe0\xff\x00" * 1_000
    bomb = b"\xc3" + length(len(compressed)) + length(264_001) + compressed
    assert decompress(compressed, 264_001) == b"a" * 264_001
    keys = [
        b"\x01\x01" + name + length(count) + bomb * count for name, count in ((b"k", 3), (b"l", 3), (b"m", 4))
    ]
    found = []
    with pytest.raises(Corrupt, match="key b'm' in database 0: the compressed strings"):
        found += file.read(io.BytesIO(b"REDIS0010" + b"".join(keys)))
    assert len(found) == 2, "the limit is for each key"
    with pytest.raises(Corrupt, match="more than"):
        payload.load(sealed(b"\x01" + length(4) + bomb * 4))
