"""Reads the definitions of a Redis server's search indexes with FT._LIST and FT.INFO, for a migration.

An RDB file has the definitions too, but in a format that changes with most releases
(`state.rdb.saved_indexes`). FT.INFO is stable, because client libraries parse it. This file converts its
RESP2 reply back into an FT.CREATE command. IronKV's parser for that command then rejects any unsupported
feature, such as FILTER or GEOSHAPE, with an error that names the feature.

FT.INFO does not show aliases, or the options PHONETIC and TEMPORARY. The migration tools tell the operator
so.

https://redis.io/docs/latest/commands/ft.info/
"""

from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from ironkv.admin.client.connection import ErrorReply, Reply
from ironkv.errors import CommandError
from ironkv.modules.search.commands.schema import parse_create
from ironkv.modules.search.state.indexes import FIELD_FLAGS, IndexDefinition
from ironkv.resp.quoting import quoted
from ironkv.state.commands.table import Args

_RULE_OPTIONS: Final = {
    b"key_type": b"ON",
    b"filter": b"FILTER",
    b"default_language": b"LANGUAGE",
    b"language_field": b"LANGUAGE_FIELD",
    b"default_score": b"SCORE",
    b"score_field": b"SCORE_FIELD",
    b"payload_field": b"PAYLOAD_FIELD",
}
"""Name in `index_definition` -> option of FT.CREATE."""
_VECTOR_OPTIONS: Final = {
    b"data_type": b"TYPE",
    b"dim": b"DIM",
    b"distance_metric": b"DISTANCE_METRIC",
    b"M": b"M",
    b"ef_construction": b"EF_CONSTRUCTION",
}
_WITHOUT_EFFECT: Final = {b"indexes_all", b"ef_runtime", b"rerank"}
"""Options that only make Redis faster, or its approximate search more exact."""
_ESCAPED_SEPARATORS: Final = {b"\\n": b"\n", b"\\r": b"\r"}
"""FT.INFO uses simple strings, which cannot hold these two bytes."""


class IndexesRefused(Exception):
    """The indexes cannot be copied, and another attempt would fail as well. The message says why."""


class SourceIndexes(NamedTuple):
    """The search indexes of a server at one time."""

    definitions: dict[bytes, IndexDefinition]
    """The indexes that IronKV can have, by name."""
    problems: dict[bytes, str]
    """Why it cannot have each of the others."""
    has_module: bool = True
    denial: str = ""
    """The error if the user may not list the indexes. Nothing is known about them then."""

    @property
    def names(self) -> list[bytes]:
        return sorted([*self.definitions, *self.problems])

    def check(self) -> None:
        """Raise IndexesRefused if an index cannot be copied."""
        if self.problems:
            reasons = [f"{quoted(name)}: {why}" for name, why in self.problems.items()]
            raise IndexesRefused(f"the source has search indexes that cannot be copied: {'; '.join(reasons)}")


def read_indexes(call: Callable[..., Reply]) -> SourceIndexes:
    """Return the search indexes of a Redis server, including why any of them cannot be copied.

    `call` sends one command to the server and returns the reply, or raises ErrorReply. Temporary errors
    propagate as ErrorReply, so that the caller can retry: for example LOADING, or an index that was dropped
    between two commands.
    """
    try:
        names = _plain(call(b"FT._LIST"))
    except ErrorReply as error:
        if error.code == "NOPERM":
            return SourceIndexes({}, {}, denial=str(error))
        if "unknown command" in str(error).lower():
            return SourceIndexes({}, {}, has_module=False)
        raise
    found = SourceIndexes({}, {})
    for name in sorted(names):
        try:
            found.definitions[name] = definition_from(call(b"FT.INFO", name))
            _check_synonyms(call, name)
        except (IndexesRefused, ErrorReply) as error:
            if isinstance(error, ErrorReply) and error.code != "NOPERM":
                raise
            found.definitions.pop(name, None)
            found.problems[name] = str(error)
    return found


def _check_synonyms(call: Callable[..., Reply], name: bytes) -> None:
    """Raise IndexesRefused if an index has synonyms. Without them, its queries would find less."""
    try:
        synonyms = call(b"FT.SYNDUMP", name)
    except ErrorReply as error:
        if "unknown command" not in str(error).lower():
            raise
        return
    if synonyms:
        raise IndexesRefused("IronKV does not support synonyms")


def definition_from(reply: Reply) -> IndexDefinition:
    """Return the definition that a RESP2 reply of FT.INFO describes. Raises IndexesRefused."""
    unknown: list[bytes] = []
    try:
        definition = parse_create([*_create_words(_pairs(_plain(reply)), unknown)])
    except CommandError as error:
        raise IndexesRefused(str(error).removeprefix("ERR ")) from None
    except KeyError, TypeError, ValueError, AttributeError:
        raise IndexesRefused("the reply to FT.INFO does not have the format of Redis 8") from None
    # A later release may show an option that changes the results. Ignoring it would drop it silently.
    if unknown:
        raise IndexesRefused(f"IronKV does not know the option {quoted(unknown[0])}")
    return definition


def _create_words(info: dict[bytes, Any], unknown: list[bytes]) -> Iterator[bytes]:
    """Yield the words of an FT.CREATE. `unknown` gets the options that have no translation."""
    yield from (b"FT.CREATE", info[b"index_name"], *info[b"index_options"])
    rule = {b"default_score": b"0"} | _pairs(info[b"index_definition"])  # Redis leaves out a score of 0
    for name, value in rule.items():
        if name == b"prefixes":
            yield from (b"PREFIX", b"%d" % len(value), *value)
        elif name in _RULE_OPTIONS:
            yield from (_RULE_OPTIONS[name], value)
        elif name not in _WITHOUT_EFFECT:
            unknown.append(name)
    if b"stopwords_list" in info:
        stopwords = [word for word in info[b"stopwords_list"] if word is not None]
        yield from (b"STOPWORDS", b"%d" % len(stopwords), *stopwords)
    yield b"SCHEMA"
    for attribute in info[b"attributes"]:
        yield from _field_words(attribute, unknown)


def _field_words(attribute: list[bytes], unknown: list[bytes]) -> Args:
    """Return one field of a schema. `attribute` has names with values, and then flags without any."""
    given: dict[bytes, bytes] = {}
    flags = []
    remaining = iter(attribute)
    for word in remaining:
        if word in FIELD_FLAGS:
            flags.append(word)
        else:
            given[word] = next(remaining, b"")
    words = [given.pop(b"identifier"), b"AS", given.pop(b"attribute"), given.pop(b"type")]
    if b"WEIGHT" in given:
        words += b"WEIGHT", given.pop(b"WEIGHT")
    if separator := given.pop(b"SEPARATOR", b""):
        words += b"SEPARATOR", _ESCAPED_SEPARATORS.get(separator, separator)
    if b"algorithm" in given:
        options: Args = []
        for name, option in _VECTOR_OPTIONS.items():
            if name in given:
                options += option, given.pop(name)
        words += given.pop(b"algorithm"), b"%d" % len(options), *options
    unknown += [name for name in given if name not in _WITHOUT_EFFECT]
    return words + flags


def _pairs(words: list[Any]) -> dict[bytes, Any]:
    return dict(zip(words[::2], words[1::2], strict=True))


def _plain(reply: Reply) -> Any:
    """Return a reply with bytes for all its strings and integers. Redis uses both kinds of strings."""
    if isinstance(reply, list):
        return [_plain(each) for each in reply]
    if isinstance(reply, str | int):
        return str(reply).encode("utf-8", "surrogateescape")
    return reply
