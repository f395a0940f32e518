"""Parsing of keys after their number: `LMPOP numkeys key …`, `ZUNIONSTORE destination numkeys key …`."""

from collections.abc import Callable

from ironkv.errors import CommandSyntaxError
from ironkv.state.commands.arguments import INT64_MAX, integer, integer_between
from ironkv.state.commands.table import Args


def numbered_keys(index: int) -> Callable[[Args], list[bytes]]:
    """Return a function that extracts the keys of a command with a `numkeys` argument at `index`.

    The keys are the `numkeys` arguments after that index, preceded by any arguments between the command's
    name and `numkeys`, such as the destination of ZUNIONSTORE. The function raises CommandError if `numkeys`
    is invalid.
    """

    def find_keys(args: Args) -> list[bytes]:
        count = integer(args[index])
        if not 0 <= count < len(args) - index:
            raise CommandSyntaxError
        return args[1:index] + args[index + 1 : index + 1 + count]

    return find_keys


def amount(text: bytes, error_text: str = "ERR value is out of range, must be positive") -> int:
    """Parse an integer that is not negative (getPositiveLongFromObjectOrReply). Raises CommandError."""
    return integer_between(text, 0, INT64_MAX, error_text)


def parse_mpop(args: Args, ends: tuple[bytes, bytes]) -> tuple[list[bytes], bool, int]:
    """Parse `numkeys key [key ...] end [COUNT count]` behind the name: return (keys, end is ends[0], count).

    Raises CommandError.
    """
    numkeys = integer_between(args[1], 1, INT64_MAX, "ERR numkeys should be greater than 0")
    words = iter(args[2 + numkeys :])
    end = next(words, b"").upper()
    if end not in ends:
        raise CommandSyntaxError
    count = None
    for word in words:
        argument = next(words, None)
        if word.upper() != b"COUNT" or argument is None or count is not None:
            raise CommandSyntaxError
        count = integer_between(argument, 1, INT64_MAX, "ERR count should be greater than 0")
    return args[2 : 2 + numkeys], end == ends[0], 1 if count is None else count
