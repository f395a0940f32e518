"""A scripted stand-in for a Redis 8 with JSON and search, which cannot be installed for the tests.

The replies to FT.INFO, the data of the module in an RDB file and the forms in the stream follow the source
code of RediSearch 8.0 to 8.10. None of them was recorded from a real server.
"""

import contextlib
import io
import socket
import socketserver
import threading
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import hiredis

from ironkv.admin.client.connection import ErrorReply, encode
from ironkv.modules.json.state.document import JsonDocument
from ironkv.state.rdb import file
from ironkv.state.rdb.formats import modules
from ironkv.state.rdb.formats.writer import length, string

REPLID = "ab" * 20


class ScriptedIndex(NamedTuple):
    """An index in the words of FT.INFO. A `str` is a simple string, which Redis uses for names."""

    name: str
    rule: list[Any]
    attributes: list[list[Any]]
    aliases: tuple[str, ...] = ()
    more: tuple[Any, ...] = ()
    synonyms: tuple[Any, ...] = ()

    def info(self) -> list[Any]:
        head = ["index_name", self.name, "index_options", [], "index_definition", self.rule]
        return [*head, "attributes", self.attributes, "num_docs", 2, *self.more, "Index Errors", []]


def attribute(identifier: str, name: str, kind: str, *rest: Any) -> list[Any]:
    return ["identifier", identifier, "attribute", name, "type", kind, *rest]


USERS = ScriptedIndex(
    "users",
    ["key_type", "JSON", "prefixes", ["user:"], "default_score", b"1", "indexes_all", "false"],
    [
        attribute("$.city", "city", "TAG", "SEPARATOR", "", "CASESENSITIVE"),
        attribute("$.age", "age", "NUMERIC", "SORTABLE", "UNF"),
    ],
    aliases=("people", "members"),
)
BOOKS = ScriptedIndex(
    "books",
    ["key_type", "HASH", "prefixes", ["book:", "b:"], "default_language", "german"],
    [
        attribute("title", "title", "TEXT", "WEIGHT", b"2.5", "NOSTEM"),
        attribute("tags", "tags", "TAG", "SEPARATOR", "\\n"),
        attribute(
            "v", "v", "VECTOR", "algorithm", "HNSW", "data_type", "FLOAT32", "dim", 4, "distance_metric",
            "COSINE", "M", 8, "ef_construction", 100, "ef_runtime", 10, "INDEXMISSING",
        ),
    ],
    more=("stopwords_list", [b"der", b"die"]),
)  # fmt: skip


def module_record(name: str, data: Sequence[int | str | float]) -> bytes:
    """Return the record of an RDB file with a module's own data."""
    parts = [b"\xf7", length(modules.ModuleId(name, 25).number())]
    for each in (1, *data):
        if isinstance(each, str):
            parts += length(modules.STRING), string(each.encode() + b"\0")
        elif isinstance(each, int):
            parts += length(modules.UNSIGNED), length(each)
        else:
            parts += length(modules.DOUBLE), bytes(8)
    return b"".join([*parts, length(modules.END)])


def saved(indexes: Sequence[ScriptedIndex]) -> list[int | str | float]:
    """Return the data of `ft_index0`. It has the parts of a definition that resemble its beginning."""
    data: list[int | str | float] = [len(indexes)]
    for index in indexes:
        data += index.name, 8339, len(index.attributes)
        for words in index.attributes:
            data += [words[3], 0] if words[1] == words[3] else [words[3], 1, words[1]]
            data += 8, 0, (1 << 64) - 1
            data += {"TEXT": (0, 1.0), "TAG": (6, ",")}.get(words[5], ())
        prefixes = index.rule[3]
        data += index.rule[1], len(prefixes), *prefixes, 0, 1, "language", 0, 0, 1.0, 0, 0
        data += 0, len(index.aliases), *index.aliases
    return data


def rdb_file(indexes: Sequence[ScriptedIndex], *records: bytes) -> bytes:
    """Return a file with two JSON documents, and without a checksum."""
    documents = {b"user:1": b'{"city":"Oslo","age":30}', b"user:2": b'{"city":"Rome","age":40}'}
    stream = io.BytesIO()
    file.write(stream, [(0, key, JsonDocument(text), None) for key, text in documents.items()])
    plain = stream.getvalue()
    own = [module_record("ft_index0", saved(indexes))] if indexes else []
    return b"".join([plain[: file.HEAD_BYTES], *own, *records, plain[file.HEAD_BYTES : -8], bytes(8)])


def resp(reply: Any) -> bytes:
    if isinstance(reply, list | tuple):
        return b"*%d\r\n" % len(reply) + b"".join(map(resp, reply))
    if isinstance(reply, bytes):
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    kind = {str: "+", int: ":", ErrorReply: "-"}[type(reply)]
    return f"{kind}{reply}\r\n".encode()


class ScriptedRedis(socketserver.ThreadingTCPServer):
    """The server, for a `with` block. It answers every PSYNC with a new transfer."""

    daemon_threads = True

    def __init__(self, *indexes: ScriptedIndex) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.port = self.server_address[1]
        self.url = f"redis://127.0.0.1:{self.port}"
        self.indexes = [*indexes]
        self.denied: set[bytes] = set()
        self.hidden: set[bytes] = set()
        """Commands that it claims not to know, as after `rename-command`."""
        self.primaries = 0
        """Size of the Redis Cluster that it claims to belong to; 0 for none."""
        self.transfers = 0
        self.take_snapshot: Callable[[], bytes] = lambda: rdb_file(self.indexes)
        """Returns the file of a transfer. It runs between PSYNC and the reply, and may change the indexes."""
        self._replica: socket.socket | None = None
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()

    def replicate(self, *lines: str) -> None:
        assert self._replica is not None
        self._replica.sendall(b"".join(encode(line.split()) for line in lines))

    def disconnect(self) -> None:
        assert self._replica is not None
        self._replica.shutdown(socket.SHUT_RDWR)

    def finish_request(self, request: Any, client_address: Any) -> None:
        reader = hiredis.Reader()
        with contextlib.suppress(OSError):
            while data := request.recv(65536):
                reader.feed(data.lstrip(b"\n"))  # a loading replica sends empty lines
                while (words := reader.gets()) is not False:
                    if words[0] == b"PSYNC":
                        snapshot = self.take_snapshot()
                        self.transfers += 1
                        self._replica = request
                        head = f"+FULLRESYNC {REPLID} 0\r\n${len(snapshot)}\r\n"
                        request.sendall(head.encode() + snapshot)
                    elif words[:2] != [b"REPLCONF", b"ACK"]:
                        request.sendall(resp(self._reply(words)))

    def _reply(self, words: list[bytes]) -> Any:
        if words[0] in self.denied:
            return ErrorReply(f"NOPERM User me has no permissions to run the '{words[0].decode()}' command")
        if words[0] in self.hidden:
            return ErrorReply(f"ERR unknown command '{words[0].decode()}'")
        by_name = {each.name.encode(): each for each in self.indexes}
        match words:
            case [b"FT._LIST"]:
                return [each.name for each in self.indexes]
            case [b"FT.INFO", name]:
                return by_name[name].info()
            case [b"FT.SYNDUMP", name]:
                return by_name[name].synonyms
            case [b"INFO", *_]:
                return b"redis_version:8.4.0\r\ncluster_enabled:%d\r\n" % (self.primaries > 0)
            case [b"CLUSTER", b"INFO"]:
                return b"cluster_size:%d\r\n" % self.primaries
        return "OK"
