"""Parses the arguments of BF.RESERVE and BF.INSERT.

Both parsers are deliberately as lenient as RedisBloom's. During a migration, IronKV replays the commands of a
Redis server exactly as its clients sent them. So every request that Redis accepts must have the same meaning
here.
"""

from typing import Final

from msgspec import Struct

from ironkv.errors import CommandError
from ironkv.modules.bloom.state.layout import Layout
from ironkv.state.commands.arguments import integer, integer_between, real
from ironkv.state.commands.table import Args, find

CAPACITY_MAX: Final = 1 << 30
EXPANSION_MAX: Final = 32_768
ERROR_RATE_CAP: Final = 0.25
"""Error rate that replaces any higher one."""


class FilterOptions(Struct):
    """What a client asks of a new filter. The defaults are those of Redis."""

    error_rate: float = 0.01
    capacity: int = 100
    expansion: int = 2
    is_nonscaling: bool = False

    def layout(self) -> Layout:
        """Return the layout of such a filter. Raises CommandError if it would exceed a limit."""
        scales = self.expansion > 0 and not self.is_nonscaling
        return Layout.new(self.capacity, min(self.error_rate, ERROR_RATE_CAP), self.expansion, scales=scales)


class Insertion(Struct):
    """Items to add to a filter."""

    items: Args
    options: FilterOptions | None
    """Options for creating a missing filter, or None if the filter must exist."""


def parse_reserve(args: Args) -> FilterOptions:
    """Return the options of BF.RESERVE, and ignore unknown ones. Raises CommandError."""
    if len(args) > 7:
        raise find(args).wrong_arity()
    options = FilterOptions(real(args[2], "ERR bad error rate"))
    if not 0 < options.error_rate < 1:
        raise CommandError("ERR error rate must be in the range (0.000000, 1.000000)")
    options.capacity = integer(args[3], "ERR bad capacity")
    if not 1 <= options.capacity <= CAPACITY_MAX:
        raise CommandError(f"ERR capacity must be in the range [1, {CAPACITY_MAX}]")
    words = [word.upper() for word in args[4:]]
    options.is_nonscaling = b"NONSCALING" in words
    if b"EXPANSION" in words:
        at = words.index(b"EXPANSION") + 1
        if at == len(words):
            raise CommandError("ERR no expansion")
        options.expansion = integer(words[at], "ERR bad expansion")
        if options.expansion and options.is_nonscaling:
            raise CommandError("Nonscaling filters cannot expand")
        if not 0 <= options.expansion <= EXPANSION_MAX:
            raise CommandError(f"ERR expansion must be in the range [0, {EXPANSION_MAX}]")
    return options


def parse_add(args: Args) -> Insertion:
    """Return what BF.ADD or BF.MADD asks for."""
    return Insertion(args[2:], FilterOptions())


def parse_insert(args: Args) -> Insertion:
    """Return what BF.INSERT asks for. An option is known by its first letters. Raises CommandError."""
    options = FilterOptions()
    may_create = True
    words = iter(args[2:])
    for word in words:
        name = word[:3].upper()
        if name.startswith(b"I"):
            break
        if name.startswith(b"N"):
            if name[2:] == b"C":
                may_create = False
            else:
                options.is_nonscaling = True
        elif not name.startswith((b"C", b"E")):
            raise CommandError("Unknown argument received")
        elif (text := next(words, None)) is not None:
            _set_number(options, name, text)
    items = list(words)
    if not items:
        raise find(args).wrong_arity()
    return Insertion(items, options if may_create else None)


def _set_number(options: FilterOptions, name: bytes, text: bytes) -> None:
    """Apply the option CAPACITY, ERROR or EXPANSION of BF.INSERT. Raises CommandError."""
    if name.startswith(b"C"):
        options.capacity = integer_between(text, 1, CAPACITY_MAX, "Bad capacity")
    elif name.startswith(b"ER"):
        options.error_rate = real(text, "Bad error rate")
        if not 0 < options.error_rate < 1:
            raise CommandError("Bad error rate")
    else:
        options.expansion = integer_between(text, 0, EXPANSION_MAX, "Bad expansion")
