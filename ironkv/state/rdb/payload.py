"""Encodes and decodes the payloads of DUMP and RESTORE, and of FUNCTION DUMP and FUNCTION RESTORE.

The payload of a key has four parts:

    type (1 byte)   value   RDB version (2 bytes, little-endian)   CRC-64 (8 bytes, little-endian)

Redis 8.6 and later may put the byte 0xF3 and the key's module metadata before the type. In a payload of
FUNCTION DUMP, the type and the value are replaced by the byte 0xF5 and the source text for each library.
"""

import contextlib
from collections.abc import Iterable, Iterator
from typing import Final

from ironkv.state.rdb.formats.checksum import crc64
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.modules import ModuleId
from ironkv.state.rdb.formats.numbers import HASH_VALKEY, MODULE_2, VERSION, VERSION_VALKEY
from ironkv.state.rdb.formats.reader import ByteSource
from ironkv.state.rdb.formats.writer import string
from ironkv.state.rdb.values import encode, version_for
from ironkv.state.rdb.versions import ValueReader, is_readable, skip_key_metadata
from ironkv.state.types.value_types import TYPES_BY_RDB_ID
from ironkv.state.types.values import Value
from ironkv.state.types.write_limits import WriteLimits

LIBRARY: Final = 0xF5
LIBRARY_BEFORE_7: Final = 0xF6
"""Code for libraries in the format of Redis 7.0 release candidates."""
KEY_METADATA: Final = 0xF3
"""Code for the data that modules have attached to the next key."""
_FOOTER: Final = 10


def dump(value: Value, version: int = VERSION) -> bytes:
    """Return the payload of a value. A later RDB version is used if `version` cannot hold the value."""
    if type(value) is not bytes:
        version = version_for(value, version)
    return _with_footer(encode(value, version), version)


def dump_libraries(texts: Iterable[bytes]) -> bytes:
    """Return the payload of function libraries."""
    return _with_footer(b"".join(bytes((LIBRARY,)) + string(text) for text in texts), VERSION)


def _with_footer(content: bytes, version: int) -> bytes:
    body = content + version.to_bytes(2, "little")
    return body + crc64(body).to_bytes(8, "little")


def is_whole(payload: bytes) -> bool:
    """Return whether the checksum is correct and the version is supported."""
    # The checksum of data that ends with its own checksum is 0.
    return len(payload) >= _FOOTER and is_readable(_version_of(payload)) and not crc64(payload)


def _version_of(payload: bytes) -> int:
    return payload[-10] | payload[-9] << 8


def with_deadlines_in_range(payload: bytes) -> bytes:
    """Return a DUMP payload in which no hash field has a later expiry time than IronKV supports.

    Valkey allows later expiry times for hash fields than IronKV. RESTORE would reject such a hash, and a
    migration would stop at its key. So these times are reduced to IronKV's maximum. A payload that is not a
    Valkey hash with field TTLs is returned unchanged.
    """
    if payload[:1] == bytes((HASH_VALKEY,)) and is_whole(payload):
        with contextlib.suppress(Corrupt):  # RESTORE reports it
            return dump(load(payload, clamps=True))
    return payload


def open_value(payload: bytes) -> tuple[int, ByteSource]:
    """Return the type number of a whole payload, and a source that stands at its value. Raises Corrupt."""
    source = ByteSource(payload[:-_FOOTER])
    kind = source.byte()
    if kind == KEY_METADATA and _version_of(payload) < VERSION_VALKEY:
        skip_key_metadata(source)
        kind = source.byte()
    return kind, source


def check_limits(payload: bytes, old: Value | None, limits: WriteLimits) -> None:
    """Pass a whole payload to `ValueType.check_payload` of its type. Raises LimitExceeded and Corrupt."""
    kind, source = open_value(payload)
    value_type = TYPES_BY_RDB_ID.get(ModuleId.from_number(source.length()) if kind == MODULE_2 else kind)
    if value_type is not None:
        value_type.check_payload(source, old, limits)


def load(payload: bytes, *, clamps: bool = False, level: int | None = None) -> Value:
    """Decode a DUMP payload and return its value. Check the payload with `is_whole` first.

    `level` is the cluster's feature level, a version number that says which data types all replicas support.
    It must be given while a log entry is applied, so that all replicas reject a newer type alike.

    Valkey allows later expiry times for hash fields than IronKV. With `clamps`, such a time is reduced to
    IronKV's maximum instead of being rejected. Raises Corrupt.
    """
    kind, source = open_value(payload)
    value = ValueReader(_version_of(payload), clamps=clamps, level=level).read(kind, source)
    if source.buffered:
        raise Corrupt("extra bytes after the value")
    return value


def load_libraries(payload: bytes) -> Iterator[bytes]:
    """Yield the source text of each library in a FUNCTION DUMP payload.

    Check the payload with `is_whole` first. Raises Corrupt, with the same message that Redis would give.
    """
    source = ByteSource(payload[:-_FOOTER])
    while not source.is_at_end():
        kind = source.byte()
        if kind == LIBRARY_BEFORE_7:
            raise Corrupt("Pre-GA function format not supported")
        if kind != LIBRARY:
            raise Corrupt("given type is not a function")
        try:
            text = source.string()
        except Corrupt:
            raise Corrupt("Failed loading library payload") from None
        yield text
