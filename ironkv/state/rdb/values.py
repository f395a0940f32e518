"""Encodes and decodes one value of any type in RDB format: a type number, followed by the contents.

The functions here only dispatch. The code for each data type is in `state.types.definitions`.

Which types may be decoded depends on the cluster's *feature level*: a version number that is raised only when
all nodes are upgraded and know the new types.
"""

from ironkv.hooks.registry import UnknownData, omitted
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.modules import ModuleId
from ironkv.state.rdb.formats.numbers import MODULE_1, MODULE_2, VERSION
from ironkv.state.rdb.formats.reader import ByteSource
from ironkv.state.types.definitions.value_type import RdbDecoder
from ironkv.state.types.value_types import TYPES_BY_RDB_ID, type_of
from ironkv.state.types.values import Value


def encode(value: Value, version: int = VERSION) -> bytes:
    """Encode the type number and the value, in a form that exists in `version` (10 to 12, or 80)."""
    return type_of(value).rdb_encode(value, version)


def version_for(value: Value, version: int = VERSION) -> int:
    """Return `version`, or the first later version that can hold the value."""
    return max(version, type_of(value).rdb_version(value))


def find_decoder(rdb_id: int | ModuleId, level: int | None = None) -> RdbDecoder | None:
    """Return the decoder for an RDB type number or a Redis module's type, or None if there is none.

    While a log entry is applied, the caller must pass the cluster's feature level as `level`. A type that was
    added at a higher level is then treated as unknown, just as on members that still run an older version.
    Otherwise a RESTORE during a rolling upgrade would succeed on some replicas and fail on others.

    A build of IronKV can also omit optional data types, such as JSON. If such a build meets an unknown Redis
    module type in a log entry, it cannot tell whether other replicas know that type and accept the value. So
    if `level` is given, it raises the fatal error UnknownData instead of returning None.
    """
    value_type = TYPES_BY_RDB_ID.get(rdb_id)
    is_of_unknown_module = value_type is None and isinstance(rdb_id, ModuleId)
    if is_of_unknown_module and level is not None and any(module.value_types for module in omitted()):
        raise UnknownData("a payload has the type of a Redis module that this version does not know")
    if value_type is None or (level is not None and value_type.level > level):
        return None
    return value_type.rdb_decoders[rdb_id]


def decode(kind: int, source: ByteSource, level: int | None = None) -> Value:
    """Read a value with the RDB type number `kind` from `source`. Raises Corrupt.

    `level` is the cluster's feature level, above which a type counts as unknown (see `find_decoder`). Most
    callers should use `versions.ValueReader` instead, which also handles module types, and type numbers whose
    meaning depends on the RDB version.
    """
    if kind in (MODULE_1, MODULE_2):
        raise Corrupt(f"a value of the module {ModuleId.from_number(source.length()).name} cannot be read")
    decoder = find_decoder(kind, level)
    if decoder is None:
        raise Corrupt(f"{kind} is not a value type that IronKV knows")
    return decoder.read(source)
