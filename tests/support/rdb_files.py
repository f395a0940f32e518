"""RDB files and payloads with a valid checksum."""

import io

from ironkv.state.rdb.formats.checksum import crc64

KEY = b"\x00\x01k\x01v"
ARRAY = (
    b"\x1c\x03arr" + b"\x04\x01\x09"
    + b"\x00\x00\x05hello" + b"\x01\x01" + bytes(8) + b"\x02\x02" + bytes(8) + b"\x40\xff\x03\x01x"
)  # fmt: skip


def whole(body: bytes, version: bytes = b"0011") -> io.BytesIO:
    data = b"REDIS" + version + body + b"\xff"
    return io.BytesIO(data + crc64(data).to_bytes(8, "little"))


def sealed(body: bytes, version: int = 11) -> bytes:
    """Return a payload with a valid checksum, whatever `body` is."""
    body += version.to_bytes(2, "little")
    return body + crc64(body).to_bytes(8, "little")
