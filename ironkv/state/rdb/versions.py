"""The RDB versions of Redis and Valkey, and the value types that only some versions have.

Each version number belongs to these releases:

    10  Redis 7.0      12  Redis 7.4 to 8.4      14  Redis 8.8       80  Valkey 9.0 and 9.1
    11  Redis 7.2      13  Redis 8.6             15  Redis 8.10

Valkey 7 and 8 write version 11. The type numbers up to 21 have the same meaning in Redis and Valkey. A higher
number may mean different things in the two, so a `ValueReader` must be told the RDB version.

Redis 8.10 can store a hash with a *template*, which is a list of field names that many hashes share. Such a
hash either includes its template, or refers by number to a template earlier in the file.
"""

from typing import Final

from ironkv.state.rdb.formats import listpack
from ironkv.state.rdb.formats.corrupt import Corrupt, Unsupported
from ironkv.state.rdb.formats.modules import ModuleId, skip_module_data
from ironkv.state.rdb.formats.numbers import HASH_VALKEY, MODULE_1, MODULE_2, VERSION_VALKEY
from ironkv.state.rdb.formats.reader import ByteSource
from ironkv.state.rdb.values import decode, find_decoder
from ironkv.state.types.definitions.hash_type import hash_from, hash_of_valkey
from ironkv.state.types.value_types import TYPES_BY_RDB_ID
from ironkv.state.types.values import Value

REDIS_MAX: Final = 15
READABLE: Final = "1 to 15 (Redis up to 8.10) or 80 (Valkey 9.0 and 9.1)"

_COMMON_MAX: Final = 21
"""Highest type that Redis and Valkey have in common."""
_TYPE_MAX: Final = 127
"""Highest code that later versions can be expected to use for types. Opcodes count down from 255."""
_PRE_RELEASE: Final = (22, 23)
"""Types of Redis 7.4 release candidates."""
_ARRAY: Final = 28
_TEMPLATE_LISTPACK, _TEMPLATE_LISTPACK_REF, _TEMPLATE_ARRAY, _TEMPLATE_ARRAY_REF = range(29, 33)


def is_readable(version: int) -> bool:
    """Return whether data of this version can be read. Payloads may have version 0."""
    return 0 <= version <= REDIS_MAX or version == VERSION_VALKEY


def is_type(code: int) -> bool:
    """Return whether a code in a file is the type of a key, perhaps an unknown one."""
    return code in TYPES_BY_RDB_ID or code in (MODULE_1, MODULE_2) or _COMMON_MAX < code <= _TYPE_MAX


class ValueReader:
    """Reads the values of one file or payload."""

    def __init__(self, version: int, *, clamps: bool = False, level: int | None = None) -> None:
        """Prepare for data of this RDB version.

        For `clamps`, see `hash_type.hash_of_valkey`. For the feature level, see `values.find_decoder`.
        """
        self.is_valkey = version >= VERSION_VALKEY
        self._clamps = clamps
        self._level = level
        self._templates: dict[int, list[bytes]] = {}
        """Field names by number of the template."""

    def read(self, kind: int, source: ByteSource) -> Value:
        """Read a value of type `kind`. Raises Empty, Unsupported, Corrupt."""
        if self.is_valkey and kind == HASH_VALKEY:
            return hash_of_valkey(source, clamps=self._clamps)
        if kind == MODULE_2:
            return self._read_module_value(source)
        if kind <= _COMMON_MAX:
            return decode(kind, source, self._level)
        if self.is_valkey:
            raise Corrupt(f"{kind} is not a value type of Valkey 9.0 or 9.1")
        if kind in _PRE_RELEASE:
            raise Corrupt(f"{kind} is a value type of Redis 7.4 release candidates, which is not supported")
        if kind == _ARRAY:
            _skip_array(source)
            raise Unsupported("an array")
        if _TEMPLATE_LISTPACK <= kind <= _TEMPLATE_ARRAY_REF:
            return self._read_templated_hash(kind, source)
        return decode(kind, source, self._level)

    def _read_module_value(self, source: ByteSource) -> Value:
        """Read a value of a module's type. If IronKV lacks the type, skip the value and raise Unsupported."""
        module = ModuleId.from_number(source.length())
        decoder = find_decoder(module, self._level)
        if decoder is not None:
            return decoder.read(source)
        try:
            skip_module_data(source)
        except Corrupt as error:
            raise type(error)(f"a value of the module {module.name}: {error}") from None
        raise Unsupported(f"a value of the module {module.name}")

    def read_template(self, source: ByteSource) -> None:
        """Read a template, which later hashes refer to."""
        number = source.length()
        self._templates[number] = source.strings(source.length())

    def _read_templated_hash(self, kind: int, source: ByteSource) -> Value:
        """Read a hash that Redis 8.10 has stored with a template. `kind` selects one of four formats.

        The formats differ in two ways. The field names are either included, or are those of an earlier
        template with a given number. The values are either separate strings, or one listpack whose first
        element is the template's number.
        """
        if kind == _TEMPLATE_ARRAY:
            fields = _read_fields(source)
            values = source.strings(len(fields))
        elif kind == _TEMPLATE_ARRAY_REF:
            fields = self._template(source.length())
            values = source.strings(len(fields))
        elif kind == _TEMPLATE_LISTPACK:
            fields = _read_fields(source)
            values = listpack.read(source.string())[1:]
        else:
            number, *values = listpack.read(source.string()) or [b""]
            fields = self._template(int(number) if number.isdigit() else -1)
        if len(fields) != len(values):
            raise Corrupt("a hash does not have as many values as its template has fields")
        return hash_from([word for pair in zip(fields, values, strict=True) for word in pair])

    def _template(self, number: int) -> list[bytes]:
        if number not in self._templates:
            raise Corrupt("a hash refers to a template that does not exist")
        return self._templates[number]


def _read_fields(source: ByteSource) -> list[bytes]:
    """Read the field names of a hash: as a listpack after 0, or one by one after 1."""
    form = source.length()
    if form == 0:
        return listpack.read(source.string())
    if form == 1:
        return source.strings(source.length())
    raise Corrupt(f"{form} is not a format of field names")


def skip_key_metadata(source: ByteSource) -> None:
    """Skip what modules have attached to the next key: for each of them 4 bytes, then its data."""
    for _ in range(source.length()):
        source.dropped.add("data that modules have attached to keys")
        source.take(4)
        skip_module_data(source)


def _skip_array(source: ByteSource) -> None:
    """Skip an array: number of elements, position for the next one, then index, type and element."""
    count = source.length()
    if source.length():
        source.length()
    for _ in range(count):
        source.length()
        kind = source.length()
        if kind in (0, 3):
            source.string()
        elif kind in (1, 2):
            source.take(8)
        else:
            raise Corrupt(f"{kind} is not a type of array element")
