"""Options that FT.SEARCH and FT.AGGREGATE have in common, with Redis's errors."""

from typing import Final

from ironkv.errors import CommandError
from ironkv.modules.search.state.literals import parse_count, shown
from ironkv.modules.search.state.scoring import Scorer
from ironkv.modules.search.state.text import has_stems

DIALECT_MAX: Final = 4

_OTHER_SCORERS: Final = frozenset(
    b"BM25 BM25STD.NORM BM25STD.TANH TFIDF.DOCNORM DISMAX DOCSCORE HAMMING".split()
)


class Words:
    """The arguments of a command, which are read from left to right."""

    __slots__ = ("_args", "position")

    def __init__(self, args: list[bytes], start: int) -> None:
        self._args = args
        self.position = start
        """Index of the next argument."""

    def __bool__(self) -> bool:
        """Return whether an argument is left."""
        return self.position < len(self._args)

    def take(self, error_text: str) -> bytes:
        """Return the next argument. Raises CommandError with `error_text` if there is none."""
        if not self:
            raise CommandError(error_text)
        self.position += 1
        return self._args[self.position - 1]

    def take_if(self, keyword: bytes) -> bool:
        """Skip the next argument if it is this keyword, which is given in upper case."""
        if self and self._args[self.position].upper() == keyword:
            self.position += 1
            return True
        return False

    def value(self, option: str) -> bytes:
        """Return the argument of an option. Raises CommandError."""
        return self.take(f"Bad arguments for {option}: Expected an argument, but none provided")

    def count(self, option: str) -> int:
        """Return the argument of an option as a non-negative integer. Raises CommandError."""
        text = self.value(option)
        count = parse_count(text)
        if count is not None:
            return count
        if parse_count(text.removeprefix(b"-")) is not None:
            raise CommandError(f"Bad arguments for {option}: Value is outside acceptable bounds")
        raise CommandError(f"Bad arguments for {option}: Could not convert argument to expected type")

    def counted(self, option: str) -> list[bytes]:
        """Return the arguments that follow their own number. Raises CommandError."""
        count = self.count(option)
        if self.position + count > len(self._args):
            raise CommandError(f"Bad arguments for {option}: Expected an argument, but none provided")
        self.position += count
        return self._args[self.position - count : self.position]


def unsupported(name: str) -> CommandError:
    """Return the error for something that Redis has and IronKV does not."""
    return CommandError(f"ERR IronKV does not support {name}")


# Each of these functions reads the arguments behind its keyword, and raises CommandError.


def parse_params(words: Words) -> dict[bytes, bytes]:
    pairs = words.counted("PARAMS")
    if not pairs or len(pairs) % 2:
        raise CommandError("Parameters must be specified in PARAM VALUE pairs")
    params: dict[bytes, bytes] = {}
    for name, value in zip(pairs[::2], pairs[1::2], strict=True):
        if name in params:
            raise CommandError(f"Duplicate parameter `{shown(name)}`")
        params[name] = value
    return params


def parse_dialect(words: Words) -> int:
    """Return the dialect. Dialect 4 only permits optimizations, and is answered as dialect 2."""
    dialect = parse_count(words.take("Need an argument for DIALECT"))
    if dialect is None or not 1 <= dialect <= DIALECT_MAX:
        raise CommandError(f"DIALECT requires a non negative integer >=1 and <= {DIALECT_MAX}")
    return dialect


def parse_scorer(words: Words) -> Scorer:
    name = words.value("SCORER")
    if name.upper() in _OTHER_SCORERS:
        raise unsupported(f"the scorer {shown(name)}: use BM25STD or TFIDF")
    try:
        return Scorer(shown(name.upper()))
    except ValueError:
        raise CommandError(f"No such scorer {shown(name)}") from None


def parse_language(words: Words) -> str:
    language = shown(words.value("LANGUAGE").lower())
    if language == "chinese":
        raise unsupported("the language chinese")
    if not has_stems(language):
        raise CommandError("No such language")
    return language


def parse_timeout(words: Words) -> int:
    """Return the timeout in milliseconds, of which 0 means none."""
    timeout_ms = parse_count(words.take("Need argument for TIMEOUT"))
    if timeout_ms is None:
        raise CommandError("TIMEOUT requires a non negative integer")
    return timeout_ms


def parse_limit(words: Words, count_max: float) -> tuple[int, int]:
    """Return the offset and the count."""
    offset = parse_count(words.take("LIMIT requires two arguments"))
    count = parse_count(words.take("LIMIT requires two arguments"))
    if offset is None or count is None:
        raise CommandError("LIMIT needs two numeric arguments")
    if offset and not count:
        raise CommandError("The `offset` of the LIMIT must be 0 when `num` is 0")
    if count > count_max:
        raise CommandError(f"LIMIT exceeds maximum of {count_max}")
    return offset, count


def parse_format(words: Words) -> None:
    """Accept the format STRING, which is the only one."""
    name = words.take("Need an argument for FORMAT")
    if name.upper() != b"STRING":
        raise CommandError(f"FORMAT {shown(name)} is not supported")
