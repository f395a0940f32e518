"""Registers JSON documents as a data type, with their RDB encodings. Redis calls the type `ReJSON-RL`."""

from collections.abc import Iterator
from typing import Final

from ironkv.errors import CommandError
from ironkv.modules.json.state import cbor
from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.json.state.size_limit import check_growth
from ironkv.modules.json.state.text import canonical, count_values, encode, trimmed
from ironkv.state.rdb.formats import modules
from ironkv.state.rdb.formats.corrupt import Corrupt, Oversized
from ironkv.state.rdb.formats.modules import ModuleId
from ironkv.state.rdb.formats.numbers import MODULE_2
from ironkv.state.rdb.formats.reader import ByteSource
from ironkv.state.rdb.formats.writer import length, string, typed
from ironkv.state.types.definitions.value_type import (
    MOVED_ITEM_BYTES,
    Commands,
    ConsoleForm,
    Paging,
    RdbDecoder,
    ValueType,
)
from ironkv.state.types.values import Value
from ironkv.state.types.write_limits import WriteLimits

AS_TEXT: Final = ModuleId("ReJSON-RL", 3)
"""The encoding of Redis up to 8.6, which is one string of JSON text. Later versions read it, too."""
AS_CBOR: Final = ModuleId("ReJSON-RL", 4)
"""The encoding of Redis 8.8 and later, which is one string of CBOR."""
VALUES_PER_ELEMENT: Final = 4
"""Values in a text that take about as much work and memory to load as one element of a collection."""


def _read_string(source: ByteSource) -> bytes:
    """Read the data of a module's value that consists of one string."""
    if source.length() != modules.STRING:
        raise Corrupt("a JSON document does not begin with a string")
    data = source.string()
    if source.length() != modules.END:
        raise Corrupt("a JSON document has more than one string")
    if source.document_bytes_max is not None and len(data) > source.document_bytes_max:
        raise Oversized(len(data))
    return data


def encoded_size(kind: int, source: ByteSource) -> int:
    """Return the size in bytes of a JSON document in an RDB file or DUMP payload, without decoding it.

    `kind` is the RDB type byte of the value, and `source` must be positioned right after that byte. Returns 0
    if the value is not a JSON document. Raises Corrupt.
    """
    if kind != MODULE_2 or ModuleId.from_number(source.length()) not in (AS_TEXT, AS_CBOR):
        return 0
    return _string_size(source)


def _string_size(source: ByteSource) -> int:
    return source.skip_string(0)[1] if source.length() == modules.STRING else 0


def _read_text(source: ByteSource) -> JsonDocument:
    try:
        return JsonDocument(canonical(_read_string(source)))
    except CommandError as error:
        raise Corrupt(f"a JSON document is invalid: {str(error).removeprefix('ERR ')}") from None


def _read_cbor(source: ByteSource) -> JsonDocument:
    return JsonDocument(trimmed(encode(cbor.read_document(_read_string(source)))))


def _count_in_text(source: ByteSource, size: int) -> int:
    """Count the values of uncompressed text. In compressed text, every second byte may be one."""
    stored = source.take(source.buffered)
    is_compressed = stored[1:2] == b"\xc3"
    values = size // 2 if is_compressed else count_values(stored)
    return 1 + values // VALUES_PER_ELEMENT + size // 128


class JsonType(ValueType):
    """JSON documents."""

    name = JsonDocument.type_name
    title = "JSON"
    structures = frozendict({name: JsonDocument})
    category = "json"
    event_class = "d"
    events = (
        "json.set json.mset json.merge json.del json.clear json.toggle json.numincrby json.nummultby "
        "json.numpowby json.strappend json.arrappend json.arrinsert json.arrpop json.arrtrim"
    )
    is_immutable = True
    key_bytes = 300
    record_fields_max = 1
    rdb_decoders = frozendict(
        {
            AS_TEXT: RdbDecoder(_read_text, _count_in_text),
            AS_CBOR: RdbDecoder(_read_cbor, lambda source, size: size),
        }
    )
    console = ConsoleForm(Paging.NONE, read=b"JSON.GET", length=None, write=(b"JSON.SET", b"$"))
    length_unit = "bytes"

    def length(self, value: JsonDocument) -> int:
        return value.size

    def copied(self, value: JsonDocument) -> JsonDocument:
        return JsonDocument(bytes(memoryview(value.text())))

    def extended(self, value: JsonDocument, items: list[bytes]) -> JsonDocument:
        return value.extended(items)

    def move_sizes(self, value: JsonDocument, maximum: int) -> Iterator[int]:
        yield value.size + MOVED_ITEM_BYTES * len(value)

    def rdb_encode(self, value: JsonDocument, version: int) -> bytes:
        head = length(AS_TEXT.number()) + length(modules.STRING)
        return typed(MODULE_2, head, string(value.text()), length(modules.END))

    def check_payload(self, source: ByteSource, old: Value | None, limits: WriteLimits) -> None:
        check_growth(old, _string_size(source), limits, is_sent=True)

    def check_restored(self, value: JsonDocument, old: Value | None, limits: WriteLimits) -> None:
        check_growth(old, value.size, limits)

    def record_fields(self, value: JsonDocument, limit: int) -> list[bytes]:
        return [b"value", value.text()] if value.size <= limit else []

    def listed(self, value: JsonDocument) -> bytes:
        return value.text()

    def export_commands(self, key: bytes, value: JsonDocument) -> Commands:
        yield [b"JSON.SET", key, b"$", value.text()]
