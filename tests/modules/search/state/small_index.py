"""An index over a dict of keys, without a node or a keyspace."""

import json
import struct
from collections.abc import Iterable
from typing import Any

import hiredis

from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.json.state.text import canonical
from ironkv.modules.search.commands.schema import parse_create
from ironkv.modules.search.state.contents import IndexContents
from ironkv.modules.search.state.search import parse_search, search
from ironkv.modules.search.state.view import IndexView
from ironkv.resp.replies import encode
from ironkv.state.types.hashes import Hash
from ironkv.state.types.packing import packed
from ironkv.state.types.values import Value


def as_bytes(word: object) -> bytes:
    return word if isinstance(word, bytes) else str(word).encode()


def floats(*numbers: float) -> bytes:
    """Return a vector of FLOAT32."""
    return struct.pack(f"<{len(numbers)}f", *numbers)


def hash_of(fields: dict[str, Any]) -> Value:
    pairs = [(name.encode(), as_bytes(value)) for name, value in fields.items()]
    return packed(Hash.rebuilt(b"listpack", pairs))


def json_of(fields: Any) -> Value:
    return JsonDocument(canonical(json.dumps(fields).encode()))


def as_received(reply: object, protocol: int = 2) -> Any:
    """Return a reply as a client sees it, with texts in place of bytes."""
    reader = hiredis.Reader(encoding="utf-8", errors="surrogateescape")
    reader.feed(encode(reply, protocol))
    return reader.gets()


class SmallIndex:
    def __init__(self, definition: str, **documents: Any) -> None:
        """Create an index from the arguments of FT.CREATE behind its name, with documents by key."""
        self.definition = parse_create([b"FT.CREATE", b"index", *definition.encode().split()])
        self.contents = IndexContents(self.definition)
        self.values: dict[bytes, Value] = {}
        self.changed: list[bytes] = []
        for key, fields in documents.items():
            self.put(key, fields)

    def put(self, key: str, fields: Any, *, on_draft: bool = False) -> None:
        """Set a key, or delete it if `fields` is None. The contents do not hear of changes on the draft."""
        name = key.encode()
        if fields is None:
            self.values.pop(name, None)
        else:
            self.values[name] = json_of(fields) if self.definition.on == "JSON" else hash_of(fields)
        if on_draft:
            self.changed.append(name)
        elif fields is None:
            self.contents.remove(name)
        else:
            self.contents.put(name, self.values[name])

    def view(self) -> IndexView:
        return IndexView(self.contents, self.values.get, self.changed)

    def search(self, query: str | bytes, options: str = "", *more: object, protocol: int = 2) -> Any:
        """Return the reply to FT.SEARCH, in dialect 2 unless `options` names another."""
        words: Iterable[object] = ("FT.SEARCH", "index", query, "DIALECT", 2, *options.split(), *more)
        request = parse_search(self.definition, [*map(as_bytes, words)])
        return as_received(search(self.view(), request), protocol)

    def keys(self, query: str | bytes, options: str = "", *more: object) -> str:
        """Return the keys of the result in their order, separated by blanks."""
        return " ".join(self.search(query, f"NOCONTENT LIMIT 0 1000 {options}", *more)[1:])

    def found(self, query: str | bytes, options: str = "", *more: object) -> str:
        """Return the keys of the result in alphabetical order."""
        return " ".join(sorted(self.keys(query, options, *more).split()))
