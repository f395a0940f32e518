"""Search indexes on hashes and on JSON, their clients, and six checks.

    After each slice and each query, an index without work must equal a new one that is built from the keys.
    Each query must give the result of a scan of the state on which it runs, which may be a draft.
    A query must show every write that was acknowledged before it was sent, and its own client's earlier
    writes.
    The pages of a cursor must together be the scan of the state on which its aggregation ran, unless a
    READ fails. Each row carries the name of its request, so that the rows of another cursor would show.
    A drop with the documents must delete exactly the keys that such a scan finds.
    In some runs, extractions overrun or fail. An index may stay broken only while its key is unchanged.

The scan here shares no code with the engine. It knows only the few queries that the clients send.
"""

import contextlib
import json
import struct
import sys
from collections.abc import Callable, Iterator
from itertools import count
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from unittest import mock

import hiredis

from ironkv.errors import ReplyError
from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.search.commands import drop
from ironkv.modules.search.node.indexing import Indexing
from ironkv.modules.search.state.extraction import Extractor
from ironkv.modules.search.state.extraction_timer import LIMIT_S, running_timer
from ironkv.modules.search.state.indexer import (
    LocalIndex,
    document_at,
    import_engine,
    indexer_of,
    new_contents,
)
from ironkv.modules.search.state.indexes import DocumentType, IndexDefinition
from ironkv.replication.writes.batch import ReplyReceiver
from ironkv.resp.replies import Reply, encode
from ironkv.server.reads import Reads
from ironkv.state.commands.costs.model import FREE
from ironkv.state.commands.scripting.effects import EVICT
from ironkv.state.commands.table import Args, Command
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.machine.items import Effects
from ironkv.state.rdb import payload
from ironkv.state.slots import slot_of
from ironkv.state.types.field_expiry import NEVER, ExpiringHash
from ironkv.state.types.hashes import Hash
from ironkv.state.types.packing import readable
from tests.server.long_reads import signal
from tests.sim.checks import must
from tests.sim.whole.callers import Caller, Request
from tests.sim.whole.computer import Broken
from tests.sim.whole.inspection import database_of

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster

import_engine()  # otherwise the first run of a process would import it in a thread, unlike all later runs


class SimulatedIndex(NamedTuple):
    on: bytes
    prefix: bytes


SEARCHERS: Final = 3
_VECTOR: Final = b"VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
SCHEMAS: Final = {
    b"HASH": b"tag TAG n NUMERIC text TEXT v " + _VECTOR,
    b"JSON": b"$.tag AS tag TAG $..n AS n NUMERIC $.text[*] AS text TEXT $.v AS v " + _VECTOR,
}
INDEXES: Final = {
    b"hashes": SimulatedIndex(b"HASH", b"doc:"),
    b"some-hashes": SimulatedIndex(b"HASH", b"doc:b"),
    b"json": SimulatedIndex(b"JSON", b"doc:"),
    b"some-json": SimulatedIndex(b"JSON", b"doc:b"),
}
WHOLE_INDEXES: Final = (b"hashes", b"json")
"""The indexes that have the counters of the clients. They are never dropped with their documents."""
PARTIAL_INDEXES: Final = (b"some-hashes", b"some-json")
KEYS: Final = [b"doc:a1", b"doc:a2", b"doc:a3", b"doc:a4", b"doc:b1", b"doc:b2", b"doc:b3", b"not-indexed"]
"""Each of these keys is sometimes a hash and sometimes a JSON document, so it moves between the indexes."""
COUNTERS: Final = {
    index: [b"doc:%b-counter%d" % (index, number) for number in range(SEARCHERS)] for index in WHOLE_INDEXES
}
"""For each of these indexes, the counter of each client."""
ALL_KEYS: Final = [*KEYS, *COUNTERS[b"hashes"], *COUNTERS[b"json"]]
OTHER_DATABASE: Final = b"11"
NEAREST: Final = 2
CATS: Final = ("cat", "cats", "catted", "catting")
"""Words with the stem `cat`. Only runs that have drawn `FEW_VARIANTS` write more than the first."""
Fields = dict[bytes, bytes]

FILTERS: Final[dict[bytes, Callable[[Fields], bool]]] = {
    b"*": lambda fields: True,
    b"@tag:{red}": lambda fields: fields.get(b"tag") == b"red",
    b"-@tag:{red}": lambda fields: fields.get(b"tag") != b"red",
    b"@tag:{counter}": lambda fields: fields.get(b"tag") == b"counter",
    b"@n:[3 6]": lambda fields: 3 <= int(fields.get(b"n", 0)) <= 6,
    b"@text:cat": lambda fields: any(word in CATS for word in fields.get(b"text", b"").decode().split()),
}
"""Query -> whether a document matches."""
KNN: Final = b"*=>[KNN %d @v $q]" % NEAREST


def query(index: bytes, text: bytes) -> Args:
    words = [b"FT.SEARCH", index, text, *b"RETURN 2 n tag LIMIT 0 99 DIALECT 2".split()]
    return [*words, b"PARAMS", b"2", b"q", struct.pack("<f", 0)] if text == KNN else words


def aggregation(index: bytes, text: bytes, name: bytes) -> Args:
    """Return a request for the documents of a query in pages. Its last argument is its name, in quotes."""
    options = b"WITHCURSOR COUNT 2 DIALECT 2 LOAD 3 __key n tag PARAMS 2 q".split()
    return [b"FT.AGGREGATE", index, text, *options, struct.pack("<f", 0), b"APPLY", b"'%b'" % name]


def rows_of(request: Args, documents: dict[bytes, Fields]) -> list[Fields]:
    """Return the rows that an aggregation must give for some documents, in their order."""
    name = request[-1]
    return [{b"__key": key, **fields, name: name.strip(b"'")} for key, fields in documents.items()]


def documents_of(reply: list[Any]) -> dict[bytes, Fields]:
    """Return the returned fields by key, from a reply in RESP2."""
    return {
        key: dict(zip(pairs[::2], pairs[1::2], strict=True))
        for key, pairs in zip(reply[1::2], reply[2::2], strict=True)
    }


def scan(db: Database, definition: IndexDefinition, text: bytes, now_ms: int) -> dict[bytes, Fields]:
    """Return what a query must find at a time."""
    documents = {}
    for key in ALL_KEYS:
        fields = _live_fields(db, definition, key, now_ms)
        if fields is not None and fields.get(b"n", b"0").isdigit():  # one bad value leaves the whole key out
            documents[key] = fields
    if text == KNN:
        with_vector = [key for key in documents if b"v" in documents[key]]
        found = sorted(with_vector, key=lambda key: (struct.unpack("<f", documents[key][b"v"]), key))[
            :NEAREST
        ]
    else:
        found = sorted(key for key in documents if FILTERS[text](documents[key]))
    return {
        key: {name: documents[key][name] for name in (b"n", b"tag") if name in documents[key]}
        for key in found
    }


def _live_fields(db: Database, definition: IndexDefinition, key: bytes, now_ms: int) -> Fields | None:
    """Return the fields of a key as those of a hash, or None if the key is no document of this index."""
    slot = slot_of(key)
    if not key.startswith(definition.prefixes) or (db.deadlines[slot] or {}).get(key, NEVER) <= now_ms:
        return None
    value = readable(db.values[slot].get(key))
    if definition.on is DocumentType.JSON:
        return _fields_of_json(json.loads(value.text())) if isinstance(value, JsonDocument) else None
    if not isinstance(value, Hash):
        return None
    deadlines = value.deadlines.by_name if isinstance(value, ExpiringHash) else {}
    live = {name: text for name, text in value.pairs().items() if deadlines.get(name, NEVER) > now_ms}
    return live or None


def _fields_of_json(document: dict[str, Any]) -> Fields:
    fields = {name.encode(): str(document[name]).encode() for name in ("tag", "n") if name in document}
    if "text" in document:
        fields[b"text"] = " ".join(document["text"]).encode()
    if "v" in document:
        fields[b"v"] = struct.pack("<f", *document["v"])
    return fields


def _stored(db: Database, key: bytes) -> bytes | None:
    value = readable(db.values[slot_of(key)].get(key))
    return None if value is None else payload.dump(value)


def _overrun(*_: object) -> None:
    timer = running_timer(sys._getframe())
    assert timer is not None
    timer.check(0.0)
    timer.check(LIMIT_S)


def _fail(*_: object) -> None:
    raise ZeroDivisionError


class _Evictor(ReplyReceiver):
    def deliver(self, replies: list[Reply]) -> None:
        self.pending -= len(replies)


class Searches:
    """The clients of indexes in one run, and the checks within the nodes."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.chance = cluster.knobs.chance("searches")
        self._words = cluster.knobs.chance("words")
        self._room = cluster.knobs.chance("room for queries")
        self._faults = cluster.knobs.chance("faults of extraction")
        self._fault_share = self._faults.choice((0.0, 0.0, 0.002, 0.02))
        self._broken_by: dict[tuple[int, bytes], bytes | None] = {}
        """By `id` of a keyspace and name of an index: the value at which the index has last broken."""
        self.acknowledged = {counter: 0 for counters in COUNTERS.values() for counter in counters}
        """Highest value of each counter that a client has been told of."""
        self.results: dict[bytes, list[list[Fields]]] = {}
        """Rows of a scan for each time that an aggregation has run, by its name."""
        self.queries = self.queries_on_drafts = self.comparisons = self.finished_cursors = 0

    def start(self) -> None:
        for number in range(SEARCHERS):
            Searcher(self, number).go_on()
        self._evict()

    def cat(self) -> str:
        """Return a word that the query for `cat` must find."""
        if "modules.search.state.postings.FEW_VARIANTS" in self.cluster.knobs.constants:
            return self._words.choice(CATS)
        return "cat"

    def _free_for_query(self) -> int:
        """Return the free memory of a machine. Only a drawn `UNCHECKED_BYTES` lets a query ask for it."""
        if self._room.random() < 0.15:
            return self._room.choice((0, 0, 1_000))
        return 1 << 40

    def _evict(self) -> None:
        """Log an eviction. A policy for database 0 would also evict the keys of the other clients."""
        for leader in self.cluster.leaders():
            group = leader.process.group  # type: ignore[union-attr]
            effects = Effects([0, [EVICT, self.chance.choice(KEYS)]])
            leader.do(lambda group=group, effects=effects: group.submit_item(_Evictor(), effects, FREE))
        if self.cluster.stormy:
            self.cluster.world.after(self.chance.expovariate(1 / 200), self._evict)

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        """Check all queries and slices during the block."""
        execute = Reads.execute
        index_for_a_while = Indexing._index_for_a_while
        index_dirty_key = LocalIndex.index_dirty_key
        index_key = LocalIndex._index
        decide = drop._decide

        def checked_decision(context: Any, db: Database, args: Args) -> list[bytes]:
            keys = decide(context, db, args)
            draft = db.keyspace
            definition = draft.tables.indexes.get(args[1])
            assert definition is not None
            expected = [*scan(draft.database(0), definition, b"*", draft.now_ms)]
            if sorted(keys) != expected:
                raise Broken(f"{args} deletes {keys}, and a scan finds {expected}")
            return keys

        def checked_read(
            reads: Reads, client: Any, command: Command, db: Database, args: Args, *more: Any
        ) -> Reply:
            reply = execute(reads, client, command, db, args, *more)
            if command.name == "FT.SEARCH":
                if not isinstance(reply, ReplyError):
                    self._check_query(db.keyspace, args, reply)
                self._check_indexes(reads._keyspace)
            elif command.name == "FT.AGGREGATE" and not isinstance(reply, ReplyError):
                self._note_result(db.keyspace, args)
            return reply

        def checked_slice(indexing: Indexing) -> None:
            index_for_a_while(indexing)
            self._check_indexes(indexing.keyspace)

        def interrupted(index: LocalIndex) -> None:
            """Let the time of a query end while it indexes a dirty key."""
            process = self.cluster.world.turn_of and self.cluster.world.turn_of.process
            # Only the runs with scenes expect that the other reads of the entry may be ended, too.
            if process and self.cluster.has_scenes and self.cluster.stormy and self.chance.random() < 0.1:
                signal(process, sys._getframe(), process.server.reads.timer.limit_s)
            index_dirty_key(index)

        def failing(index: LocalIndex, key: bytes, has_new_value: bool) -> None:
            if not self.cluster.stormy or self._faults.random() >= self._fault_share:
                index_key(index, key, has_new_value)
                return
            with mock.patch.object(Extractor, "extract", self._faults.choice((_overrun, _fail))):
                index_key(index, key, has_new_value)
            db = index._database
            self._broken_by[id(db.keyspace), index.definition.name] = _stored(db, key)

        with (
            mock.patch.object(LocalIndex, "_index", failing),
            mock.patch.object(drop, "_decide", checked_decision),
            mock.patch.object(Reads, "execute", checked_read),
            mock.patch.object(Indexing, "_index_for_a_while", checked_slice),
            mock.patch.object(LocalIndex, "index_dirty_key", interrupted),
            mock.patch("ironkv.modules.search.node.indexing.free_for_query", self._free_for_query),
        ):
            yield

    def _check_query(self, keyspace: Keyspace, args: Args, reply: Reply) -> None:
        reader = hiredis.Reader()
        reader.feed(encode(reply, 2))
        plain = reader.gets()
        definition = keyspace.tables.indexes.get(args[1])
        assert definition is not None
        db = database_of(keyspace, 0)
        # The result must hold at the time of the read, and must not rely on an expiry that is not logged.
        for now_ms in (keyspace.now_ms, keyspace.stamp_ms):
            expected = scan(db, definition, args[2], now_ms)
            if documents_of(plain) != expected or plain[0] != len(expected):
                raise Broken(f"the query {args[1:3]} gives {plain}, and a scan {expected}")
        self.queries += 1
        self.queries_on_drafts += db.is_draft

    def _note_result(self, keyspace: Keyspace, args: Args) -> None:
        definition = keyspace.tables.indexes.get(args[1])
        assert definition is not None
        db = database_of(keyspace, 0)
        documents = scan(db, definition, args[2], keyspace.now_ms)
        if args[2] == KNN:
            for key, fields in documents.items():
                stored = _live_fields(db, definition, key, keyspace.now_ms)
                assert stored is not None
                (position,) = struct.unpack("<f", stored[b"v"])
                fields[b"__v_score"] = b"%d" % position**2
        self.results.setdefault(args[-1], []).append(rows_of(args, documents))

    def _check_indexes(self, keyspace: Keyspace) -> None:
        db = database_of(keyspace, 0)
        indexer = indexer_of(keyspace)
        for index in indexer.indexes.values():
            if index.breakage is not None and index.breakage.key not in indexer.shared.keys:
                before = self._broken_by.get((id(keyspace), index.definition.name))
                if before is None or before != _stored(db, index.breakage.key):
                    raise Broken(f"an index is broken without a cause: {index.breakage}")
            contents = index.contents
            if contents is None:
                contents = new_contents(index.definition)
            if not index.is_built or index.dirty or contents.due(keyspace.stamp_ms):
                continue
            if any(map(index.definition.covers, indexer.shared.keys)):
                continue
            new = new_contents(index.definition)
            for key in filter(index.definition.covers, ALL_KEYS):
                if (value := document_at(db, index.definition.on, key, as_logged=True)) is not None:
                    new.put(key, value, db.next_deadline(key))
            if contents.described() != new.described():
                raise Broken(f"an index holds {contents.described()}, and a new one {new.described()}")
            self.comparisons += 1

    def check_all_built(self) -> None:
        """Check after the calm that indexing has ended on every node, and that nobody waits for it."""
        for computer in self.cluster.computers.values():
            if computer.process is not None and computer.process.group.is_serving:
                status = computer.process.parts.indexing.status()
                must(not status.building, f"{computer.name} has not built its indexes after the storm")
                must(not status.waiting_queries, f"a query still waits on {computer.name}")
                self._check_indexes(computer.process.keyspace)


class Searcher(Caller):
    """Client that changes documents and indexes, and queries them, also in pipelines and transactions."""

    def __init__(self, searches: Searches, number: int) -> None:
        super().__init__(searches.cluster, f"searcher {number}")
        self._searches = searches
        self._chance = searches.cluster.knobs.chance(self.name)
        self._counters = {index: counters[number] for index, counters in COUNTERS.items()}
        self._known: dict[bytes, int] = {}
        """Values of the counters that the current request must see at least."""
        self._numbers = count()
        self._aggregation: Args = []
        self._rows: list[Fields] = []
        self._cursor = 0
        """The last aggregation that has succeeded, its rows so far, and the id of its next page or 0."""

    def go_on(self) -> None:
        cluster = self.cluster
        chance = self._chance
        if cluster.world.now > cluster.calm_from + 1500:
            self.hang_up()
            return
        if not self.waiting:
            if self.computer is None or chance.random() < 0.15:
                self.hang_up()
                self.connect(chance.choice([*cluster.computers.values(), *cluster.leaders() * 3]))
            if self.computer is not None:
                self._known = dict(self._searches.acknowledged)
                self.send([Request(self._commands(), None)])
        cluster.world.after(chance.expovariate(1 / 20), self.go_on)

    def take(self, request: Request) -> None:
        for args, reply in _with_replies(request):
            if isinstance(reply, Exception):
                must("internal error" not in str(reply), f"{self.name} gets {reply}")
                if "Cursor not found" in str(reply):  # after any other error, the client tries the id again
                    self._cursor = 0
            elif args[0] in (b"FT.AGGREGATE", b"FT.CURSOR"):
                self._take_page(args, reply)
            elif args[0] in (b"HINCRBY", b"JSON.NUMINCRBY") and args[1] in self._counters.values():
                acknowledged = self._searches.acknowledged
                acknowledged[args[1]] = max(acknowledged[args[1]], int(reply))
                self._known[args[1]] = int(reply)
            elif args[0] == b"FT.SEARCH" and args[1] in COUNTERS and args[2] == b"*":
                found = documents_of(reply)
                for key in COUNTERS[args[1]]:
                    least = self._known[key]
                    seen = int(found.get(key, {}).get(b"n", 0))
                    must(seen >= least, f"a query of {self.name} shows {key!r} at {seen}, after {least}")

    def _take_page(self, args: Args, reply: Any) -> None:
        if args[0] == b"FT.AGGREGATE":
            self._aggregation = args
            self._rows = []
        page, self._cursor = reply
        self._rows += [dict(zip(row[::2], row[1::2], strict=True)) for row in page[1:]]
        results = self._searches.results[self._aggregation[-1]]
        if self._cursor:
            results = [rows[: len(self._rows)] for rows in results]
        must(self._rows in results, f"a cursor of {self.name} gives {self._rows}, and a scan {results}")
        self._searches.finished_cursors += args[0] == b"FT.CURSOR" and not self._cursor

    def _paging(self) -> list[Args]:
        """Return a request for the next page or for a new cursor, perhaps with writes or in a transaction."""
        chance = self._chance
        if self._cursor:
            request = [b"FT.CURSOR", b"READ", self._aggregation[1], b"%d" % self._cursor]
        else:
            name = b"%b %d" % (self.name.encode(), next(self._numbers))
            text = chance.choice((b"*", b"*", b"-@tag:{red}", KNN))
            request = aggregation(chance.choice(WHOLE_INDEXES), text, name)
        commands = [request, *(self._write() for _ in range(chance.choice((0, 0, 1, 2))))]
        chance.shuffle(commands)
        return [[b"MULTI"], *commands, [b"EXEC"]] if chance.random() < 0.3 else commands

    def _commands(self) -> list[Args]:
        chance = self._chance
        if chance.random() < (0.7 if self._cursor else 0.1):
            return self._paging()
        if chance.random() < 0.03:  # no other client may see the swap, so it is undone at once
            swap = [b"SWAPDB", b"0", OTHER_DATABASE]
            return [
                [b"MULTI"],
                swap,
                query(chance.choice(PARTIAL_INDEXES), b"*"),
                swap,
                self._query(),
                [b"EXEC"],
            ]
        commands = [args for _ in range(chance.choice((1, 1, 2, 5))) for args in self._step()]
        if chance.random() < 0.3:
            return [[b"MULTI"], *commands, self._query(), [b"EXEC"]]
        return commands

    def _step(self) -> list[Args]:
        kind = self._chance.random()
        if kind < 0.4:
            return [self._query()]
        if kind < 0.5:
            return self._counting()
        if kind < 0.6:
            return self._change_of_indexes()
        return [self._write()]

    def _counting(self) -> list[Args]:
        """Return an increment of one of the client's counters, and a query that must show it."""
        index = self._chance.choice(WHOLE_INDEXES)
        counter = self._counters[index]
        if INDEXES[index].on == b"HASH":
            return [[b"HINCRBY", counter, b"n", b"1"], query(index, b"*")]
        create = [b"JSON.SET", counter, b"$", b'{"n":0}', b"NX"]
        return [create, [b"JSON.NUMINCRBY", counter, b".n", b"1"], query(index, b"*")]

    def _query(self) -> Args:
        index = self._chance.choice((*WHOLE_INDEXES, *INDEXES, b"alias"))
        return query(index, self._chance.choice((*FILTERS, KNN)))

    def _change_of_indexes(self) -> list[Args]:
        chance = self._chance
        name = chance.choice(list(INDEXES))
        field = b"more%d" % chance.randrange(9)
        if INDEXES[name].on == b"JSON":
            field = b"$.%b AS %b" % (field, field)
        ways = (
            *[[_creation(name)]] * 3,
            *[[*map(_creation, INDEXES)]] * 2,
            [b"FT.DROPINDEX " + name, _creation(name)],
            [b"FT.DROPINDEX %b DD" % chance.choice(PARTIAL_INDEXES)],
            [b"HSET doc:b1 n " + chance.choice((b"1", b"no-number")), b"FT.DROP some-hashes"],
            [b"FT.ALTER %b SCHEMA ADD %b TAG" % (name, field)],
            [b"FT.ALIASUPDATE alias " + name],
            [b"FT.INFO " + name],
        )
        return [line.split() for line in chance.choice(ways)]

    def _write(self) -> Args:
        """Return a write. Most keys mostly have one type, because a write for the other type fails."""
        chance = self._chance
        key = chance.choice(KEYS)
        if chance.random() < 0.35:
            return self._write_of_any_type(key)
        is_json = KEYS.index(key) % 2 == 1
        if chance.random() < 0.25:
            is_json = not is_json
        return self._json_write(key) if is_json else self._hash_write(key)

    def _soon_ms(self) -> bytes:
        return b"%d" % self._chance.choice((1, 10, 60, 400))

    def _write_of_any_type(self, key: bytes) -> Args:
        chance = self._chance
        other = chance.choice(KEYS)
        return chance.choice(
            (
                [b"DEL", key],
                [b"SET", key, b"a string", b"PX", self._soon_ms()],
                *[[b"PEXPIRE", key, self._soon_ms()]] * 2,
                [b"PERSIST", key],
                *[[b"RENAME", key, other]] * 2,
                [b"COPY", key, other, b"REPLACE"],
                [b"MOVE", key, OTHER_DATABASE],
                [b"SUNIONSTORE", key, b"no-set"],
            )
        )

    def _hash_write(self, key: bytes) -> Args:
        chance = self._chance
        field = chance.choice((b"tag", b"n", b"text", b"v"))
        cat = self._searches.cat().encode()
        whole = [
            *(b"HSET", key, b"tag", chance.choice((b"red", b"blue"))),
            *(b"n", b"%d" % chance.randrange(10), b"text", chance.choice((cat, b"dog", cat + b" dog"))),
            *(b"v", struct.pack("<f", chance.randrange(1000))),
        ]
        return chance.choice(
            (
                *[whole] * 8,
                [b"HSET", key, b"n", b"no-number"],
                [b"HDEL", key, field],
                *[[b"HPEXPIRE", key, self._soon_ms(), b"FIELDS", b"1", field]] * 2,
                [b"HPERSIST", key, b"FIELDS", b"1", field],
                [b"EVAL", b"redis.call('HSET', KEYS[1], 'tag', 'red')", b"1", key],
            )
        )

    def _json_write(self, key: bytes) -> Args:
        chance = self._chance
        cat = self._searches.cat()
        document = {
            "tag": chance.choice(("red", "blue")),
            "n": chance.randrange(10),
            "text": chance.choice(([cat], ["dog"], [f"{cat} dog"], ["dog", cat])),
            "v": [chance.randrange(1000)],
        }
        text = json.dumps(document).encode()
        path = chance.choice((b"$.tag", b"$.n", b"$.text", b"$.v"))
        return chance.choice(
            (
                *[[b"JSON.SET", key, b"$", text]] * 9,
                [b"JSON.MSET", key, b"$", text, chance.choice(KEYS), b"$", b"{}"],
                [b"JSON.MERGE", key, b"$", b'{"tag":"red","n":4}'],
                [b"JSON.SET", key, b"$.n", b'"no-number"'],
                [b"JSON.NUMINCRBY", key, b"$..n", b"1"],
                [b"JSON.ARRAPPEND", key, b"$.text", json.dumps(self._searches.cat()).encode()],
                [b"JSON.ARRPOP", key, b"$.text"],
                [b"JSON.STRAPPEND", key, b"$.tag", b'"dish"'],
                [b"JSON.DEL", key, chance.choice((path, path, b"$.*"))],
                [b"JSON.CLEAR", key, chance.choice((b"$", b"$.n"))],
                [b"EVAL", b"""redis.call('JSON.SET', KEYS[1], '$.tag', '"red"')""", b"1", key],
            )
        )


def _creation(name: bytes) -> bytes:
    on, prefix = INDEXES[name]
    return b"FT.CREATE %b ON %b PREFIX 1 %b SCHEMA %b" % (name, on, prefix, SCHEMAS[on])


def _with_replies(request: Request) -> list[tuple[Args, Any]]:
    """Return the commands of a request with their replies. A failed transaction has only its error."""
    if request.commands[0] != [b"MULTI"]:
        return list(zip(request.commands, request.replies, strict=True))
    result = request.replies[-1]
    if not isinstance(result, list):
        return [(request.commands[-1], result)]
    return list(zip(request.commands[1:-1], result, strict=True))
