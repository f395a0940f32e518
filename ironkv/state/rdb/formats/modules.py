"""The RDB format for the data of Redis modules, such as a RedisJSON document.

The data begins with a module id, which says to which module type it belongs. Any number of items follow, each
preceded by an opcode for its kind, such as STRING or DOUBLE. The opcode END closes the data. The module id
and the opcodes are encoded as RDB lengths.

Because each item has an opcode, a reader can skip the data of a module that it does not know.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.reader import ByteSource

END: Final = 0
SIGNED: Final = 1
UNSIGNED: Final = 2
FLOAT: Final = 3
DOUBLE: Final = 4
STRING: Final = 5

_LETTERS: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
_SHIFTS: Final = range(58, 9, -6)
"""Position of each letter in a module id. The ten bits after the last letter are the version."""


class ModuleId(NamedTuple):
    """Name of a module's type, and the version of its encoding. RDB stores both in one 64-bit number."""

    name: str
    """Exactly nine characters, such as `ReJSON-RL`."""
    version: int

    @classmethod
    def from_number(cls, number: int) -> ModuleId:
        return cls("".join(_LETTERS[number >> shift & 63] for shift in _SHIFTS), number & 1023)

    def number(self) -> int:
        letters = zip(self.name, _SHIFTS, strict=True)
        return sum(_LETTERS.index(letter) << shift for letter, shift in letters) + self.version


def module_data(source: ByteSource) -> Iterator[int | bytes | None]:
    """Read the items that follow a module id, up to the opcode END, and yield each. Raises Corrupt.

    A string is yielded as bytes, and an integer as an unsigned int. A floating-point number is not decoded,
    and is yielded as None.
    """
    while (opcode := source.length()) != END:
        if opcode in (SIGNED, UNSIGNED):
            yield source.length()
        elif opcode in (FLOAT, DOUBLE):
            source.take(4 if opcode == FLOAT else 8)
            yield None
        elif opcode == STRING:
            yield source.string()
        else:
            raise Corrupt(f"{opcode} is not an opcode of module data")


def skip_module_data(source: ByteSource) -> None:
    """Skip the data that follows a module id, including the opcode END. Raises Corrupt."""
    for _ in module_data(source):
        pass
