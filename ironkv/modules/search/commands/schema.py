"""Parser that turns the arguments of FT.CREATE and FT.ALTER into an `IndexDefinition`.

Every replica parses the arguments again when it applies the command, and all must get the same definition. So
the parser must not depend on a third-party library, whose version could differ between nodes. As in Redis,
most error texts do not begin with `ERR`.

https://redis.io/docs/latest/commands/ft.create/
"""

from collections.abc import Collection
from enum import Enum, auto
from math import isfinite
from typing import Any, Final

from ironkv.errors import CommandError, LimitExceeded
from ironkv.modules.json.state.path_parser import compile_path
from ironkv.modules.search.state.indexes import (
    FIELD_FLAGS,
    DocumentType,
    FieldType,
    IndexDefinition,
    IndexField,
    VectorOptions,
)
from ironkv.resp.quoting import c_text
from ironkv.state.commands.arguments import integer, real
from ironkv.state.commands.table import Args

FIELDS_MAX: Final = 1024
"""Maximum fields of an index, as in Redis."""
LISTED_MAX: Final = 1024
"""Maximum prefixes, and maximum stop words, of an index."""
WORD_BYTES_MAX: Final = 4096
"""Maximum bytes of a name, a path, a prefix or a stop word."""
PATH_BYTES_MAX: Final = 256
PATHS_BYTES_MAX: Final = 32 << 10
"""Maximum bytes of one JSON path in a client's definition, and of all paths of an index together."""
DIMENSIONS_MAX: Final = 65_536

LANGUAGES: Final = (
    "arabic", "armenian", "basque", "catalan", "danish", "dutch", "english", "finnish", "french", "german",
    "greek", "hindi", "hungarian", "indonesian", "irish", "italian", "lithuanian", "nepali", "norwegian",
    "portuguese", "romanian", "russian", "serbian", "spanish", "swedish", "tamil", "turkish", "yiddish",
)  # fmt: skip
"""The languages of Redis for which Snowball has a stemmer."""
ELEMENT_BYTES: Final = {"FLOAT32": 4, "FLOAT64": 8, "FLOAT16": 2, "BFLOAT16": 2, "INT8": 1, "UINT8": 1}
"""Bytes of one number in a vector, by data type."""

_SHOWN_OPTIONS: Final = (b"NOFREQS", b"NOFIELDS", b"NOOFFSETS", b"NOHL", b"MAXTEXTFIELDS")
_UNSUPPORTED_OPTIONS: Final = (b"FILTER", b"TEMPORARY", b"LANGUAGE_FIELD", b"SCORE_FIELD", b"PAYLOAD_FIELD")
_BEHIND_IDENTIFIER: Final = (b"AS", *(each.encode() for each in FieldType))
_COMMON_FLAGS: Final = (b"SORTABLE", b"UNF", b"NOINDEX", b"INDEXMISSING")
_FLAGS_OF: Final = {
    FieldType.TEXT: (*_COMMON_FLAGS, b"NOSTEM", b"WITHSUFFIXTRIE", b"INDEXEMPTY"),
    FieldType.TAG: (*_COMMON_FLAGS, b"CASESENSITIVE", b"WITHSUFFIXTRIE", b"INDEXEMPTY"),
    FieldType.NUMERIC: _COMMON_FLAGS,
    FieldType.GEO: _COMMON_FLAGS,
    FieldType.VECTOR: (b"INDEXMISSING",),
}
_TUNING_OF: Final = {
    "FLAT": (b"INITIAL_CAP", b"BLOCK_SIZE"),
    "HNSW": (b"INITIAL_CAP", b"BLOCK_SIZE", b"M", b"EF_CONSTRUCTION", b"EF_RUNTIME", b"EPSILON"),
}
"""Options of each algorithm that are accepted and change nothing, because every search is exact."""


class LongPaths(Enum):
    """How to treat JSON paths above the length limits. Compiling 1,000 long paths can take seconds."""

    REFUSE = auto()
    """Reject the command. The leader does this for a new request from a client."""
    COMPILE = auto()
    """Accept the paths. A logged command may come from an older version or from a migrated Redis server."""
    SKIP = auto()
    """Accept the paths without compiling them.

    This is for code that inspects a request before its dry run. Such a check must be fast, and must not
    reject a command that a log may contain.
    """


class _SchemaReader:
    """Reads a command's arguments from left to right. `what` is an argument's name for error messages."""

    def __init__(self, args: Args, start: int, long_paths: LongPaths) -> None:
        self.long_paths = long_paths
        self.path_bytes = 0
        """Bytes of the JSON paths that the index has so far."""
        self._args = args
        self._position = start

    def __bool__(self) -> bool:
        return self._position < len(self._args)

    @property
    def keyword(self) -> bytes:
        """The next argument in upper case; empty at the end."""
        return self._args[self._position][:32].upper() if self else b""

    @property
    def is_at_field(self) -> bool:
        """Whether the next argument begins a field, because AS or a type follows it."""
        following = self._args[self._position + 1 : self._position + 2]
        return any(word[:32].upper() in _BEHIND_IDENTIFIER for word in following)

    def skip(self, keyword: bytes) -> bool:
        """Take the next argument if it is this keyword, and return whether it was."""
        if self.keyword != keyword:
            return False
        self._position += 1
        return True

    def word(self, what: str) -> bytes:
        if not self:
            raise _bad_argument(what, "Expected an argument, but none provided")
        word = self._args[self._position]
        self._position += 1
        return checked_word(word, what)

    def one_of(self, what: str, choices: Collection[str]) -> str:
        """Take one of some words in upper case."""
        chosen = self.word(what).upper().decode("latin-1")
        if chosen not in choices:
            raise _bad_argument(what, "Unknown argument")
        return chosen

    def whole_number(self, what: str, minimum: int, maximum: int) -> int:
        word = self.word(what)
        try:
            number = integer(word)
        except CommandError:
            raise _bad_argument(what, "Could not convert argument to expected type") from None
        if not minimum <= number <= maximum:
            raise _bad_argument(what, "Value is outside acceptable bounds")
        return number

    def number(self, what: str) -> float:
        """Take a finite number that is not negative."""
        word = self.word(what)
        try:
            number = real(word)
        except CommandError:
            raise _bad_argument(what, "Could not convert argument to expected type") from None
        if number < 0 or not isfinite(number):
            raise _bad_argument(what, "Value is outside acceptable bounds")
        return number

    def counted(self, what: str) -> list[bytes]:
        """Read a count, followed by that many arguments, as in `PREFIX 2 a: b:`."""
        count = self.whole_number(what, 0, LISTED_MAX)
        return [self.word(what) for _ in range(count)]


def checked_word(word: bytes, what: str) -> bytes:
    """Return a name, path or prefix unchanged. Raises CommandError if it exceeds `WORD_BYTES_MAX`."""
    if len(word) > WORD_BYTES_MAX:
        raise _bad_argument(what, f"an argument is longer than {WORD_BYTES_MAX} bytes")
    return word


def _bad_argument(what: str, why: str) -> CommandError:
    return CommandError(f"Bad arguments for {what}: {why}")


def _unsupported(what: str) -> CommandError:
    return CommandError(f"ERR IronKV does not support {what}")


def parse_create(args: Args, long_paths: LongPaths = LongPaths.COMPILE) -> IndexDefinition:
    """Parse FT.CREATE. Raises CommandError."""
    reader = _SchemaReader(args, 1, long_paths)
    name = reader.word("the name of the index")
    given: dict[str, Any] = {"on": DocumentType.HASH, "prefixes": (b"",), "options": ()}
    while not reader.skip(b"SCHEMA"):
        if not reader:
            raise CommandError("No schema found")
        _parse_index_option(reader, given)
    return IndexDefinition(name, fields=_parse_fields(reader, given["on"], ()), **given)


def _parse_index_option(reader: _SchemaReader, given: dict[str, Any]) -> None:
    """Parse one option in front of SCHEMA into `given`, by the attributes of `IndexDefinition`."""
    word = reader.word("FT.CREATE")
    option = word.upper()
    if option == b"ON":
        kind = reader.word("ON")
        if kind.upper() not in (b"HASH", b"JSON"):
            raise CommandError(f"Invalid rule type: {c_text(kind)}")
        given["on"] = DocumentType(kind.upper().decode())
    elif option == b"PREFIX":
        given["prefixes"] = tuple(reader.counted("PREFIX")) or (b"",)
    elif option == b"LANGUAGE":
        given["language"] = reader.word("LANGUAGE").lower().decode("latin-1")
        if given["language"] == "chinese":
            raise _unsupported("the language chinese")
        if given["language"] not in LANGUAGES:
            raise CommandError("Invalid language")
    elif option == b"SCORE":
        given["score"] = reader.number("SCORE")
        if given["score"] > 1:
            raise CommandError("Invalid score")
    elif option == b"STOPWORDS":
        given["stopwords"] = tuple(dict.fromkeys(each.lower() for each in reader.counted("STOPWORDS")))
    elif option in _SHOWN_OPTIONS:
        given["options"] = tuple(dict.fromkeys((*given["options"], option.decode())))
    elif option == b"INDEXALL":  # it only makes the query `*` faster in Redis
        reader.one_of("INDEXALL", ("ENABLE", "DISABLE"))
    elif option in _UNSUPPORTED_OPTIONS:
        raise _unsupported(f"the option {option.decode()} of FT.CREATE")
    # The keys that exist are indexed in spite of SKIPINITIALSCAN. A node builds its indexes from the keys at
    # each start, and could not tell then which keys to leave out. Redis indexes them at its next start, too,
    # so applications use the option only to save time. An error would keep them from starting.
    elif option != b"SKIPINITIALSCAN":
        raise CommandError(f"Unknown argument `{c_text(word)}`")


def parse_alter(
    args: Args, on: DocumentType, present: tuple[IndexField, ...], long_paths: LongPaths = LongPaths.COMPILE
) -> tuple[IndexField, ...]:
    """Parse FT.ALTER and return the fields `present` and the new ones. Raises CommandError."""
    reader = _SchemaReader(args, 2, long_paths)
    reader.path_bytes = sum(len(each.identifier) for each in present)
    reader.skip(b"SKIPINITIALSCAN")
    if not reader.skip(b"SCHEMA"):
        raise CommandError("ALTER must be followed by SCHEMA")
    if not reader.skip(b"ADD"):
        raise CommandError("Unknown action passed to ALTER SCHEMA")
    return _parse_fields(reader, on, present)


def _parse_fields(
    reader: _SchemaReader, on: DocumentType, present: tuple[IndexField, ...]
) -> tuple[IndexField, ...]:
    if not reader:
        raise CommandError("Fields arguments are missing")
    by_name = {each.name: each for each in present}
    while reader:
        if len(by_name) == FIELDS_MAX:
            raise CommandError(f"Schema is limited to {FIELDS_MAX} fields")
        new = _parse_field(reader, on)
        if new.name in by_name:
            raise CommandError(f"Duplicate field in schema - {c_text(new.name)}")
        by_name[new.name] = new
    return tuple(by_name.values())


def _parse_field(reader: _SchemaReader, on: DocumentType) -> IndexField:
    identifier = reader.word("SCHEMA")
    name = reader.word("AS") if reader.skip(b"AS") else identifier
    if not reader:
        raise CommandError(f"Field `{c_text(name)}` does not have a type")
    type_word = reader.word("SCHEMA").upper().decode("latin-1")
    if type_word == "GEOSHAPE":
        raise _unsupported("fields of the type GEOSHAPE")
    if type_word not in FieldType.__members__:
        raise CommandError(f"Invalid field type for field `{c_text(name)}`")
    field_type = FieldType(type_word)
    if on is DocumentType.JSON:
        _check_path(reader, identifier, name)
    given = _parse_field_options(reader, field_type)
    if given.get("no_index") and given.get("index_missing"):
        raise CommandError(f"Field cannot be defined with both `NOINDEX` and `INDEXMISSING` `{c_text(name)}`")
    # Redis splits the tags of hashes at commas by default, but not those of JSON documents.
    if field_type is FieldType.TAG and on is DocumentType.HASH:
        given.setdefault("separator", b",")
    # Redis never normalizes these values for sorting, and FT.INFO says so.
    if given.get("sortable") and (
        on is DocumentType.JSON or field_type is FieldType.NUMERIC or given.get("case_sensitive")
    ):
        given["unnormalized"] = True
    return IndexField(identifier, name, field_type, **given)


def _check_path(reader: _SchemaReader, path: bytes, name: bytes) -> None:
    """Raise CommandError if the JSON path of a field is malformed, or too long."""
    reader.path_bytes += len(path)
    if len(path) > PATH_BYTES_MAX or reader.path_bytes > PATHS_BYTES_MAX:
        if reader.long_paths is LongPaths.SKIP:
            return
        if reader.long_paths is LongPaths.REFUSE:
            raise LimitExceeded(
                f"ERR the JSON paths of an index may have {PATH_BYTES_MAX} bytes each and {PATHS_BYTES_MAX} "
                f"bytes together, and the path of the field `{c_text(name[:128])}` exceeds that"
            )
    try:
        compile_path(path)
    except CommandError:
        raise CommandError(f"Invalid JSONPath '{c_text(path)}' in attribute '{c_text(name)}'") from None


def _parse_field_options(reader: _SchemaReader, field_type: FieldType) -> dict[str, Any]:
    """Parse the options that follow a field's type, such as `WEIGHT 2 SORTABLE` after TEXT.

    Returns them as keyword arguments for `IndexField`. Parsing stops at the first word that is not an option
    of this field type, because that word is the name of the next field.
    """
    given: dict[str, Any] = {}
    if field_type is FieldType.VECTOR:
        given["vector"] = _parse_vector(reader)
    while True:
        keyword = reader.keyword
        if keyword in _FLAGS_OF[field_type]:
            reader.skip(keyword)
            given[FIELD_FLAGS[keyword]] = True
        elif reader.is_at_field:  # such as `weight NUMERIC`. No option has AS or a type as its value.
            return given
        elif field_type is FieldType.TEXT and reader.skip(b"WEIGHT"):
            given["weight"] = reader.number("weight")
        elif field_type is FieldType.TEXT and keyword == b"PHONETIC":
            raise _unsupported("the option PHONETIC")
        elif field_type is FieldType.TAG and reader.skip(b"SEPARATOR"):
            separator = reader.word("SEPARATOR")
            if len(separator) != 1:
                raise CommandError(f"Tag separator must be a single character. Got `{c_text(separator)}`")
            given["separator"] = separator
        else:
            return given


def _parse_vector(reader: _SchemaReader) -> VectorOptions:
    """Parse `algorithm count name value ...`."""
    if reader.keyword == b"SVS-VAMANA":
        raise _unsupported("the algorithm SVS-VAMANA: use FLAT or HNSW")
    algorithm = reader.one_of("vector similarity algorithm", _TUNING_OF)
    count = reader.whole_number("vector similarity number of parameters", 0, LISTED_MAX)
    if count % 2:
        raise CommandError(
            f"Bad number of arguments for vector similarity index: got {count} but expected even number "
            "(as algorithm parameters should be submitted as named arguments)"
        )
    given: dict[str, Any] = {}
    for _ in range(count // 2):
        word = reader.word(f"vector similarity {algorithm} index")
        option = word.upper()
        what = f"vector similarity {algorithm} index `{c_text(option)}`"
        if option == b"TYPE":
            given["data_type"] = reader.one_of(what, ELEMENT_BYTES)
        elif option == b"DIM":
            given["dimensions"] = reader.whole_number(what, 1, DIMENSIONS_MAX)
        elif option == b"DISTANCE_METRIC":
            given["metric"] = reader.one_of(what, ("COSINE", "L2", "IP"))
        elif option not in _TUNING_OF[algorithm]:
            raise CommandError(f"Bad arguments for algorithm {algorithm}: {c_text(word)}")
        elif option in (b"M", b"EF_CONSTRUCTION"):
            given[option.lower().decode()] = reader.whole_number(what, 1, 1 << 32)
        else:
            reader.number(what)
    for attribute, option_name in (
        ("data_type", "TYPE"),
        ("dimensions", "DIM"),
        ("metric", "DISTANCE_METRIC"),
    ):
        if attribute not in given:
            raise CommandError(
                f"Missing mandatory parameter: cannot create {algorithm} index without specifying "
                f"{option_name} argument"
            )
    return VectorOptions(algorithm, **given)
