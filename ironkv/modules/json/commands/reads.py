"""Reads of values of any kind, and of objects: JSON.GET, MGET, TYPE, RESP, OBJKEYS, OBJLEN and DEBUG."""

import re
from typing import Final, NamedTuple

from ironkv.errors import CommandError
from ironkv.modules.json.commands.access import (
    NO_KEY,
    NO_PATH,
    check_maximum,
    find_document,
    json_read,
    no_path_or,
    optional_path,
    read_matches,
    reply_for_each,
    wrong_kind,
)
from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.json.state.effort import Effort
from ironkv.modules.json.state.nodes import (
    ARRAY,
    BOOLEANS,
    OBJECT,
    STRING,
    Node,
    count_members,
    kind_of,
    open_object,
)
from ironkv.modules.json.state.path_parser import compile_path
from ironkv.modules.json.state.paths import DocumentReader, JsonPath
from ironkv.modules.json.state.text import Decoded, count_values, decode, encode
from ironkv.resp.replies import ByProtocol, Reply, Status
from ironkv.state.commands.arguments import INT64_MAX
from ironkv.state.commands.containers import container
from ironkv.state.commands.table import SECOND, Args, Route, command
from ironkv.state.keyspace.keyspace import Database

RESP_VALUE_BYTES: Final = 32
"""Memory that JSON.RESP counts for each value of its reply."""

_TYPE_NAMES: Final = {
    OBJECT: b"object",
    ARRAY: b"array",
    STRING: b"string",
    ord("n"): b"null",
    **dict.fromkeys(BOOLEANS, b"boolean"),
}
_LAYOUT_OPTIONS: Final = {b"INDENT": "indent", b"NEWLINE": "newline", b"SPACE": "space"}
_OPTION_BYTES_MAX: Final = len(b"NOESCAPE")
_tokens: Final = re.compile(rb'(?:"[^"]*+"|\[\]|\{\}|[^][{}:,"]++)|([][{}:,])').finditer
"""Finds the tokens of text without escaped quotes. Group 1 is set where a layout inserts something."""
_BEGIN_ARRAY: Final = Status(b"[")
_BEGIN_OBJECT: Final = Status(b"{")
_TRUE: Final = Status(b"true")
_FALSE: Final = Status(b"false")


# -- JSON.GET, JSON.MGET


class TextLayout(NamedTuple):
    """What JSON.GET inserts into the text."""

    indent: bytes = b""
    """For each level, at the start of a line."""
    newline: bytes = b""
    space: bytes = b""
    """Behind each colon."""


_COMPACT: Final = TextLayout()


def parse_get(args: Args) -> tuple[list[bytes], TextLayout]:
    """Return the paths of a JSON.GET, at least one, and its layout. Raises CommandError."""
    paths = []
    layout = _COMPACT
    words = iter(args[2:])
    for word in words:
        option = word.upper() if len(word) <= _OPTION_BYTES_MAX else b""
        if option in _LAYOUT_OPTIONS:
            if (text := next(words, None)) is None:
                raise CommandError("ERR wrong number of arguments for 'json.get' command")
            layout = layout._replace(**{_LAYOUT_OPTIONS[option]: text})
        elif option == b"FORMAT":
            raise CommandError("ERR the option FORMAT of JSON.GET is not supported")
        elif option != b"NOESCAPE":  # Redis ignores it, too
            paths.append(word)
    return paths or [b"."], layout


@json_read("JSON.GET", -2)
def json_get(db: Database, args: Args, now_ms: int) -> Reply:
    """JSON.GET key [INDENT indent] [NEWLINE newline] [SPACE space] [path [path ...]].

    The reply is JSON text. With several paths, it is an object that has a member for each path.
    """
    # Most requests ask for the whole document, which redis-py names as `.`.
    if len(args) == 2 or (len(args) == 3 and args[2] in (b".", b"$")):
        document = find_document(db, args[1])
        if document is None:
            return None
        return b"[%b]" % document.text() if args[2:] == [b"$"] else document.text()
    texts, layout = parse_get(args)
    paths = {text: compile_path(text) for text in texts}
    document = find_document(db, args[1])
    if document is None:
        return None
    reader = DocumentReader(document, Effort.limited(document.size))
    is_legacy = all(path.is_legacy for path in paths.values())
    if len(texts) == 1:
        reply = _matches_as_text(reader, paths[texts[0]], is_legacy)
    else:
        members = [
            b"%b:%b" % (encode(text.decode()), _matches_as_text(reader, path, is_legacy))
            for text, path in paths.items()
        ]
        reply = b"{%b}" % b",".join(members)
    return _laid_out(reply, layout, reader.effort) if any(layout) else reply


def _matches_as_text(reader: DocumentReader, path: JsonPath, is_legacy: bool) -> bytes:
    """Return the text of the first match, or that of an array of all matches. Raises CommandError."""
    nodes = [reader.root] if path.is_root else [node for _, node in path.find(reader)]
    if not is_legacy:
        return b"[%b]" % b",".join(nodes)
    if not nodes:
        raise CommandError(NO_PATH)
    return nodes[0]


def _laid_out(text: bytes, layout: TextLayout, effort: Effort) -> bytes:
    """Return canonical text with line breaks, indentation and spaces. Raises TooMuchEffort."""
    result = bytearray()
    depth = 0
    # A pattern that skips escapes itself would need memory for each escape of a string.
    for token in _tokens(text.replace(b"\\\\", b"__").replace(b'\\"', b"__")):
        mark = token[1]
        if mark is None:
            result += text[token.start() : token.end()]
        elif mark == b":":
            effort.retain(len(layout.space))
            result += mark + layout.space
        else:
            depth += (mark in b"[{") - (mark in b"]}")
            effort.retain(len(layout.newline) + depth * len(layout.indent))
            line_start = layout.newline + layout.indent * depth
            result += line_start + mark if mark in b"]}" else mark + line_start
    return bytes(result)


@command("JSON.MGET", -3, Route.READ, "readonly @read @json", keys=(1, -2, 1))
def json_mget(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the text at one path for each key, or null: JSON.MGET key [key ...] path."""
    path = compile_path(args[-1])
    values = {key: db.find(key, True) for key in args[1:-1]}
    documents = {key: value for key, value in values.items() if type(value) is JsonDocument}
    effort = Effort.limited(sum(document.size for document in documents.values()))
    texts = {}
    for key, document in documents.items():
        nodes = [document.text()] if path.is_root else read_matches(document, path, effort)
        if not path.is_legacy:
            texts[key] = b"[%b]" % b",".join(nodes)
        elif nodes:
            texts[key] = nodes[0]
    return [texts.get(key) for key in args[1:-1]]


# -- JSON.TYPE, JSON.RESP


@json_read("JSON.TYPE", -2)
def json_type(db: Database, args: Args, now_ms: int) -> Reply:
    """JSON.TYPE key [path]. RESP3 has one more array around the reply."""
    path = optional_path(args)
    document = find_document(db, args[1])
    reply: Reply = None
    if document is not None:
        reply = [_type_name(node) for node in read_matches(document, path)]
        if path.is_legacy:
            reply = reply[0] if reply else None
    return ByProtocol(reply, [reply])


def _type_name(node: Node) -> bytes:
    if kind_of(node) in _TYPE_NAMES:
        return _TYPE_NAMES[kind_of(node)]
    return b"integer" if node.lstrip(b"-").isdigit() else b"number"


@json_read("JSON.RESP", -2)
def json_resp(db: Database, args: Args, now_ms: int) -> Reply:
    """Return values as nested replies instead of text: JSON.RESP key [path]."""
    path = optional_path(args)
    document = find_document(db, args[1])
    if document is None:
        return None
    effort = Effort.limited(document.size)
    nodes = read_matches(document, path, effort)
    if path.is_legacy and not nodes:
        raise CommandError(NO_PATH)
    replies = []
    for node in nodes[:1] if path.is_legacy else nodes:
        effort.retain(RESP_VALUE_BYTES * count_values(node))
        replies.append(_as_reply(decode(node)))
    return replies[0] if path.is_legacy else replies


def _as_reply(value: Decoded) -> Reply:
    kind = type(value)
    if kind is str:
        return value.encode()
    if kind is bool:
        return _TRUE if value else _FALSE
    if kind is list:
        return [_BEGIN_ARRAY, *map(_as_reply, value)]
    if kind is dict:
        reply: list[Reply] = [_BEGIN_OBJECT]
        for name, member in value.items():
            reply += name.encode(), _as_reply(member)
        return reply
    if kind is int and value > INT64_MAX:
        return float(value)
    return value


# -- objects


@json_read("JSON.OBJKEYS", -2)
def json_objkeys(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the names of the members of objects: JSON.OBJKEYS key [path]."""
    path = optional_path(args)
    document = find_document(db, args[1])
    if not path.is_legacy:
        if document is None:
            raise CommandError(NO_KEY)
        return reply_for_each(read_matches(document, path), OBJECT, _encoded_names)
    if document is None or not (nodes := read_matches(document, path)):
        return None
    if kind_of(nodes[0]) != OBJECT:
        raise no_path_or("not an object")
    return _encoded_names(nodes[0])


def _encoded_names(node: Node) -> list[bytes]:
    return [name.encode() for name in open_object(node)]


@json_read("JSON.OBJLEN", -2)
def json_objlen(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the number of members of objects: JSON.OBJLEN key [path]."""
    path = optional_path(args)
    document = find_document(db, args[1])
    if not path.is_legacy:
        if document is None:
            raise no_path_or("not an object")
        return reply_for_each(read_matches(document, path), OBJECT, count_members)
    if document is None or not (nodes := read_matches(document, path)):
        return None
    if kind_of(nodes[0]) != OBJECT:
        raise wrong_kind("object")
    return count_members(nodes[0])


# -- JSON.DEBUG

container(
    "JSON.DEBUG",
    """
MEMORY <key> [<path>]
    Return the bytes of memory that the values at <path> take.
""",
    flags="readonly @read @json",
    route=Route.READ,
)


@command("JSON.DEBUG|MEMORY", -3, Route.READ, "readonly @read @json", keys=SECOND)
def json_debug_memory(db: Database, args: Args, now_ms: int) -> Reply:
    """JSON.DEBUG MEMORY key [path]."""
    check_maximum(args, 4)
    path = optional_path(args[1:])
    document = find_document(db, args[2])
    if document is None:
        return 0 if path.is_legacy else []
    sizes = [len(node) for node in read_matches(document, path)]
    if path.is_legacy and not sizes:
        raise CommandError(NO_PATH)
    return sizes[0] if path.is_legacy else sizes
