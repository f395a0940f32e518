"""RESTORE keeps a stream out of the log if no command could read its entries."""

from ironkv.state.rdb.formats import listpack, writer
from ironkv.state.rdb.formats.checksum import crc64
from tests.support.virtual_cluster import Maker


def stream_of(elements: bytes) -> bytes:
    """Return the payload of a stream whose only entry is 1-0. `elements` are those of its block."""
    block = writer.string((1 << 64).to_bytes(16, "big")) + writer.string(listpack.write(elements.split()))
    body = b"\x0f\x01" + block + b"\x01\x01\x00\x00" + b"\x0a\x00"
    return body + crc64(body).to_bytes(8, "little")


def test_an_entry_without_fields_is_refused(make_cluster: Maker) -> None:
    client = make_cluster(1).boot().elect().client()
    assert client.call(b"RESTORE", b"good", b"0", stream_of(b"1 0 1 f 0  2 0 0 v 4")) == b"OK"
    assert client.call(b"RESTORE", b"bad", b"0", stream_of(b"1 0 0 0  2 0 0 3")) == "-ERR Bad data format"
    assert client.ask("XRANGE good - +", "EXISTS bad") == [[[b"1-0", [b"f", b"v"]]], 0]
