"""HTTP endpoints with which the web console shows an index's schema and pages through query results.

The endpoints send FT.INFO and FT.SEARCH like an ordinary client. So their results are as up to date as the
console's other reads.
"""

from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from ironkv.admin.client.connection import ErrorReply
from ironkv.modules.search.state.indexes import INDEXED_DATABASE
from ironkv.web.data_routes import DataRoute
from ironkv.web.json_api import DatabaseIndex
from ironkv.web.key_browser import NAME_MAX, RunCommand
from ironkv.web.replies import Decoded

PAGE_DOCUMENTS: Final = 10
SHOWN_FIELDS: Final = 20
SHOWN_BYTES: Final = 300
"""Bytes of each value that a result page shows. The console's key browser shows the whole value."""
WAIT_MS: Final = 5_000
"""Time for which a query waits for an index that is being built."""


class IndexRequest(Struct):
    index: bytes
    db: DatabaseIndex = INDEXED_DATABASE


class QueryRequest(Struct):
    index: bytes
    query: Annotated[bytes, Meta(max_length=NAME_MAX)] = b"*"
    offset: Annotated[int, Meta(ge=0, le=1 << 31)] = 0
    db: DatabaseIndex = INDEXED_DATABASE


class IndexSchema(Struct):
    """An index as FT.INFO describes it."""

    fields: list[list[bytes]]
    """For each field: identifier, name, type, and the words of its options."""
    last_failure: tuple[bytes, bytes] | None
    """The last key that failed to index on this node, and the reason."""


class FoundDocument(Struct):
    key: bytes
    score: float
    fields: list[tuple[bytes, bytes, int]]
    """The first fields, each as its name, the beginning of its value, and the bytes of the whole value."""
    further_fields: int


class ResultPage(Struct):
    total: int
    documents: list[FoundDocument]
    page_size: int
    has_contents: bool
    """False if the documents are too large for the console, so that the page has only their keys."""


async def describe(run: RunCommand, asked: IndexRequest) -> IndexSchema:
    """Return the fields of an index. Raises ErrorReply."""
    info = _pairs(_array(await run([b"FT.INFO", asked.index])))
    fields = []
    for attribute in info[b"attributes"]:
        words = [b"%d" % word if isinstance(word, int) else word for word in attribute]
        fields.append([*words[1:6:2], *words[6:]])
    errors = _pairs(info[b"Index Errors"])
    last_failure = None
    if errors[b"indexing failures"]:
        last_failure = errors[b"last indexing error key"], errors[b"last indexing error"]
    return IndexSchema(fields, last_failure)


async def search(run: RunCommand, asked: QueryRequest) -> ResultPage:
    """Return a page of the documents that match a query, the best first. Raises ErrorReply."""
    options = b"WITHSCORES LIMIT %d %d TIMEOUT %d DIALECT 2" % (asked.offset, PAGE_DOCUMENTS, WAIT_MS)
    words = [b"FT.SEARCH", asked.index, asked.query, *options.split()]
    reply = await run(words)
    has_contents = reply.complete
    if not has_contents:
        reply = await run([*words, b"NOCONTENT"])
    total, *found = _array(reply)
    step = 3 if has_contents else 2
    documents = []
    for at in range(0, len(found), step):
        contents = _pairs(found[at + 2]) if has_contents else {}
        fields = [(name[:SHOWN_BYTES], value[:SHOWN_BYTES], len(value)) for name, value in contents.items()]
        further = max(len(fields) - SHOWN_FIELDS, 0)
        documents.append(FoundDocument(found[at], float(found[at + 1]), fields[:SHOWN_FIELDS], further))
    return ResultPage(total, documents, PAGE_DOCUMENTS, has_contents)


def _array(reply: Decoded) -> list[Any]:
    if isinstance(reply.value, ErrorReply):
        raise reply.value
    if not reply.complete or not isinstance(reply.value, list):
        raise ErrorReply("ERR the reply is too long for the console: use redis-cli")
    return reply.value


def _pairs(words: list[Any]) -> dict[bytes, Any]:
    return dict(zip(words[::2], words[1::2], strict=True))


ROUTES: Final = (
    DataRoute("/api/index", IndexRequest, describe),
    DataRoute("/api/query", QueryRequest, search),
)
