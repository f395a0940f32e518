"""One value of any type in RDB: its type number, then its contents.

This module only finds the codec, which belongs to the definition of the value's type.
"""

from __future__ import annotations

from ironkv.modules.registry import UnknownData, omitted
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
    """Return the decoder for a type number or for a module's type, or None if there is none.

    Code that applies an entry must pass the cluster's feature level. A type that a higher level has added
    then counts as unknown, as it does on the members that still run an older version. Otherwise a RESTORE
    during an upgrade would create the key on some replicas and fail on the others.

    For the same reason, a build that omits a module with a value type must not treat an unknown type of a
    Redis module as an error of the client. With a `level`, this raises UnknownData then.
    """
    value_type = TYPES_BY_RDB_ID.get(rdb_id)
    is_of_unknown_module = value_type is None and isinstance(rdb_id, ModuleId)
    if is_of_unknown_module and level is not None and any(module.value_types for module in omitted()):
        raise UnknownData("a payload has the type of a Redis module that this version does not know")
    if value_type is None or (level is not None and value_type.level > level):
        return None
    return value_type.rdb_decoders[rdb_id]


def decode(kind: int, source: ByteSource, level: int | None = None) -> Value:
    """Read a value with the type number `kind`. Raises Corrupt. For `level`, see `find_decoder`.

    This knows nothing of RDB versions and modules. `versions.ValueReader` does.
    """
    if kind in (MODULE_1, MODULE_2):
        raise Corrupt(f"a value of the module {ModuleId.from_number(source.length()).name} cannot be read")
    decoder = find_decoder(kind, level)
    if decoder is None:
        raise Corrupt(f"{kind} is not a value type that IronKV knows")
    return decoder.read(source)
