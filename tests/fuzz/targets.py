"""One function for each input of a node.

It takes any bytes and catches the expected errors; all others are faults.

Random bytes would never pass the checksums of journal, snapshots and frames, so the functions correct these
first. Checksums protect against accidents only: an attacker can compute them.
"""

import contextlib
import json
import tempfile
from collections.abc import Callable
from functools import cache
from pathlib import Path
from random import Random
from typing import Final
from zlib import crc32

from ironkv.config import settings as config
from ironkv.config import sources
from ironkv.errors import CommandError, FatalError
from ironkv.modules.json.state import cbor
from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.json.state.effort import Effort
from ironkv.modules.json.state.path_parser import compile_path
from ironkv.modules.json.state.paths import DocumentReader
from ironkv.modules.json.state.text import canonical, check_syntax, encode
from ironkv.raft import messages as raft
from ironkv.replication.peers import wire
from ironkv.resp.parser import Parser, ProtocolError
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.machine import entry_codec
from ironkv.state.rdb import payload
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.storage import codec
from ironkv.storage.snapshots import store
from tests.modules.search.state import model
from tests.modules.search.state.small_index import SmallIndex

BULK_MAX = 4096
REQUEST_MAX = 16384
HERE = Path("fuzz")
KEYSPACE = Keyspace()
"""Shared by all runs, because creating a keyspace takes longer than everything else here."""


def requests(data: bytes) -> None:
    """Parse requests of clients.

    Any split of the bytes gives the same requests, and the parser buffers little.
    """
    whole = Parser(BULK_MAX, REQUEST_MAX)
    in_pieces = Parser(BULK_MAX, REQUEST_MAX)
    if not data:
        return  # a socket never delivers zero bytes
    cut = data[0] + 1
    first = whole.feed(data)
    second = []
    for at in range(0, len(data), cut):
        if in_pieces.error is None:  # after an error the connection is closed
            piece = data[at : at + cut]
            single = in_pieces.single(piece)
            second += in_pieces.feed(piece) if single is None else [single]
    assert first == second, "the requests depend on how the bytes were cut"
    assert (whole.error is None) == (in_pieces.error is None)
    assert whole.buffered_bytes <= len(data) + REQUEST_MAX
    for request in first:
        assert all(type(word) is bytes for word in request)
    assert whole.error is None or isinstance(whole.error, ProtocolError)


def frames(data: bytes) -> None:
    """Parse frames on the cluster port, before and after the handshake."""
    for trusted in (False, True):
        cutter = wire.Frames(1 << 16)
        if trusted:
            cutter.trust()
        with contextlib.suppress(wire.WireError):
            for body in cutter.feed(data):
                _parse(body)
    framed = wire.HEAD.pack(len(data), crc32(data)) + data
    cutter = wire.Frames(1 << 20)
    cutter.trust()
    for body in cutter.feed(framed):
        with contextlib.suppress(wire.WireError):
            _parse(body)


def _parse(body: bytes) -> None:
    mail = wire.parse(body, "a", "b")
    if isinstance(mail, wire.RaftMessages):
        for message in mail.messages:
            assert (message.sender, message.to) == ("a", "b"), "a message in another's name"
            assert 0 <= message.term < wire.NUMBER_MAX
            if isinstance(message, raft.Append):
                for place, entry in enumerate(message.entries, message.prev_index + 1):
                    assert entry.index == place
                    assert type(entry.data) is bytes


def journal(data: bytes) -> None:
    """Decode records of the journal."""
    with contextlib.suppress(FatalError):
        codec.verify_entry(7, data, 1)
    body = data
    for decode in (codec.decode_hard, codec.decode_base):
        for record in (data, crc32(body).to_bytes(4, "little") + body):
            with contextlib.suppress(FatalError):
                decode(record)
    right = crc32(body, crc32(codec.key_of(7), 1)).to_bytes(4, "little") + body
    with contextlib.suppress(FatalError):
        codec.verify_entry(7, right, 1)
        entry = codec.decode_entry(7, right)
        with contextlib.suppress(FatalError):
            entry_codec.decode(entry.data)
    with contextlib.suppress(FatalError):
        codec.index_of(data)


def entries(data: bytes) -> None:
    """Decode the data of an entry, a batch of commands."""
    with contextlib.suppress(FatalError):
        entry_codec.decode(data)


def snapshot_images(data: bytes) -> None:
    """Decode snapshot records, as they come from the disk or from a leader."""
    key = bytes(store.EXTRAS[0:1]) + bytes(14)
    for record in (data, _sealed(key, data)):
        with contextlib.suppress(FatalError):
            store.open_record(HERE, key, record)
        with contextlib.suppress(FatalError):
            store.unsealed(HERE, [key, record], 0)
        with contextlib.suppress(FatalError):
            store.rekeyed(HERE, key, record, 9)
    for record in (data, _sealed_manifest(data)):
        with contextlib.suppress(FatalError):
            store.Manifest.unpacked(record)
    with contextlib.suppress(FatalError):
        KEYSPACE.database(0).values[0] = {}
        slot_codec.decode_slot(KEYSPACE.database(0), 0, [data])
    with contextlib.suppress(FatalError):
        slot_codec.decode_globals(KEYSPACE, data)


def _sealed(key: bytes, data: bytes) -> bytes:
    """Return a record of format 1 with flags and body from `data` and a correct checksum."""
    head = bytes((1, data[0] & 7 if data else 0))
    body = data[1:]
    return crc32(body, crc32(head, crc32(key))).to_bytes(4, "little") + head + body


def _sealed_manifest(data: bytes) -> bytes:
    """Return a manifest record with a correct checksum.

    The key of a manifest is its index. That of a damaged manifest does not matter.
    """
    head = bytes((1, 0))
    return crc32(data, crc32(head, crc32((120).to_bytes(8, "big")))).to_bytes(4, "little") + head + data


def settings(data: bytes) -> None:
    """Load a configuration file."""
    with tempfile.NamedTemporaryFile(suffix=".toml") as file:
        file.write(data)
        file.flush()
        with contextlib.suppress(config.ConfigError):
            sources.load(["--config", file.name], {})


def payloads(data: bytes) -> None:
    """Load a payload of RESTORE."""
    payload.is_whole(data)
    with contextlib.suppress(Corrupt):
        value = payload.load(data + bytes(10))
        assert type(value) is bytes or value.type_name


@cache
def _searched_index() -> SmallIndex:
    chance = Random(1)
    documents = {f"key{number}": model.as_json(model.random_document(chance, 2)) for number in range(12)}
    return SmallIndex(model.JSON_INDEX, **documents)


def search_queries(data: bytes) -> None:
    """Parse and run FT.SEARCH. The first line is the query, and each further line is an argument."""
    query, *options = data.split(b"\n")
    with contextlib.suppress(CommandError):
        _searched_index().search(query, "PARAMS 4 word cat origin", model.ORIGIN, *options)


JSON_TEXT: Final = b'{"a":[1,2.5,"ab",true,null,{"a":[[]],"b":"^a"}],"b":{"a":{"b":1}},"c d":""}'


def json_paths(data: bytes) -> None:
    """Compile a JSON path. It has the same matches in a text and in its decoded value."""
    with contextlib.suppress(CommandError):
        path = compile_path(data)
        expected = [encode(value) for value in path.values(json.loads(JSON_TEXT))]
        matches = path.find(DocumentReader(JsonDocument(JSON_TEXT), Effort.limited(0)))
        assert [node for _, node in matches] == expected


def json_texts(data: bytes) -> None:
    """Make a client's JSON text canonical. The check before the log accepts all that the handler does."""
    try:
        text = canonical(data)
    except CommandError:
        with contextlib.suppress(CommandError):
            check_syntax(data)
        return
    check_syntax(data)
    assert canonical(text) == text


def json_cbor(data: bytes) -> None:
    """Read a JSON document as Redis 8.8 stores it."""
    with contextlib.suppress(Corrupt):
        text = encode(cbor.read_document(data))
        assert canonical(text) == text


TARGETS: Final[dict[str, Callable[[bytes], None]]] = {
    "requests": requests,
    "frames": frames,
    "journal": journal,
    "entries": entries,
    "snapshot_images": snapshot_images,
    "settings": settings,
    "payloads": payloads,
    "search_queries": search_queries,
    "json_paths": json_paths,
    "json_texts": json_texts,
    "json_cbor": json_cbor,
}
