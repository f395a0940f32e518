"""Search indexes, their clients, and four checks.

    After each slice and each query, an index without work must equal a new one that is built from the keys.
    Each query must give the result of a scan of the state on which it runs, which may be a draft.
    A query must show every write that was acknowledged before it was sent, and its own client's earlier
    writes.
    The pages of a cursor must together be the scan of the state on which its aggregation ran, unless a
    READ fails. Each row carries the name of its request, so that the rows of another cursor would show.

The scan here shares no code with the engine. It knows only the few queries that the clients send.
"""

from __future__ import annotations

import contextlib
import struct
import sys
from collections.abc import Callable, Iterator
from itertools import chain, count
from typing import TYPE_CHECKING, Any, Final
from unittest import mock

import hiredis

from ironkv.errors import ReplyError
from ironkv.features.search.indexing import Indexing
from ironkv.replication.batch import ReplyReceiver
from ironkv.resp.replies import Reply, encode
from ironkv.server.reads import Reads
from ironkv.state.commands.costs.model import FREE
from ironkv.state.commands.scripting.effects import EVICT
from ironkv.state.commands.table import Args, Command
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.machine.items import Effects
from ironkv.state.search.indexer import LocalIndex, document_at, import_engine, indexer_of, new_contents
from ironkv.state.slots import slot_of
from ironkv.state.types.field_expiry import NEVER, ExpiringHash
from ironkv.state.types.hashes import Hash
from ironkv.state.types.packing import readable
from tests.server.long_reads import signal
from tests.sim.checks import must
from tests.sim.whole.callers import Caller, Request
from tests.sim.whole.computer import Broken

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster

import_engine()  # otherwise the first run of a process would import it in a thread, unlike all later runs

SEARCHERS: Final = 3
SCHEMA: Final = b"SCHEMA tag TAG n NUMERIC text TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
PREFIXES: Final = {b"all": b"doc:", b"few": b"doc:b"}
"""The indexes. Only `few` is dropped with its documents, so the counters of the clients stay."""
KEYS: Final = [b"doc:a1", b"doc:a2", b"doc:a3", b"doc:b1", b"doc:b2", b"doc:b3", b"not-indexed"]
OTHER_DATABASE: Final = b"11"
NEAREST: Final = 2
Fields = dict[bytes, bytes]

FILTERS: Final[dict[bytes, Callable[[Fields], bool]]] = {
    b"*": lambda fields: True,
    b"@tag:{red}": lambda fields: fields.get(b"tag") == b"red",
    b"-@tag:{red}": lambda fields: fields.get(b"tag") != b"red",
    b"@tag:{counter}": lambda fields: fields.get(b"tag") == b"counter",
    b"@n:[3 6]": lambda fields: 3 <= int(fields.get(b"n", 0)) <= 6,
    b"@text:cat": lambda fields: b"cat" in fields.get(b"text", b"").split(),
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


def scan(db: Database, prefix: bytes, text: bytes, now_ms: int) -> dict[bytes, Fields]:
    """Return what a query must find at a time."""
    documents = {}
    for key in (*KEYS, *map(counter_of, range(SEARCHERS))):
        fields = _live_fields(db, key, now_ms) if key.startswith(prefix) else {}
        if fields and fields.get(b"n", b"0").isdigit():  # one bad value leaves the whole key out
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


def _live_fields(db: Database, key: bytes, now_ms: int) -> Fields:
    slot = slot_of(key)
    value = readable(db.values[slot].get(key))
    if not isinstance(value, Hash) or (db.deadlines[slot] or {}).get(key, NEVER) <= now_ms:
        return {}
    deadlines = value.deadlines.by_name if isinstance(value, ExpiringHash) else {}
    return {name: text for name, text in value.pairs().items() if deadlines.get(name, NEVER) > now_ms}


def counter_of(number: int) -> bytes:
    return b"doc:counter%d" % number


class _Evictor(ReplyReceiver):
    def deliver(self, replies: list[Reply]) -> None:
        self.pending -= len(replies)


class Searches:
    """The clients of indexes in one run, and the checks within the nodes."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.chance = cluster.knobs.chance("searches")
        self.acknowledged = dict.fromkeys(map(counter_of, range(SEARCHERS)), 0)
        """Highest value of each counter that a client has been told of."""
        self.results: dict[bytes, list[list[Fields]]] = {}
        """Rows of a scan for each time that an aggregation has run, by its name."""
        self.queries = self.queries_on_drafts = self.comparisons = self.finished_cursors = 0

    def start(self) -> None:
        for number in range(SEARCHERS):
            Searcher(self, number).go_on()
        self._evict()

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

        with (
            mock.patch.object(Reads, "execute", checked_read),
            mock.patch.object(Indexing, "_index_for_a_while", checked_slice),
            mock.patch.object(LocalIndex, "index_dirty_key", interrupted),
        ):
            yield

    def _check_query(self, keyspace: Keyspace, args: Args, reply: Reply) -> None:
        reader = hiredis.Reader()
        reader.feed(encode(reply, 2))
        plain = reader.gets()
        definition = keyspace.tables.indexes.get(args[1])
        assert definition is not None
        db = keyspace.database(0)
        # The result must hold at the time of the read, and must not rely on an expiry that is not logged.
        for now_ms in (keyspace.now_ms, keyspace.stamp_ms):
            expected = scan(db, definition.prefixes[0], args[2], now_ms)
            if documents_of(plain) != expected or plain[0] != len(expected):
                raise Broken(f"the query {args[1:3]} gives {plain}, and a scan {expected}")
        self.queries += 1
        self.queries_on_drafts += db.is_draft

    def _note_result(self, keyspace: Keyspace, args: Args) -> None:
        definition = keyspace.tables.indexes.get(args[1])
        assert definition is not None
        db = keyspace.database(0)
        documents = scan(db, definition.prefixes[0], args[2], keyspace.now_ms)
        if args[2] == KNN:
            for key, fields in documents.items():
                (position,) = struct.unpack("<f", _live_fields(db, key, keyspace.now_ms)[b"v"])
                fields[b"__v_score"] = b"%d" % position**2
        self.results.setdefault(args[-1], []).append(rows_of(args, documents))

    def _check_indexes(self, keyspace: Keyspace) -> None:
        db = keyspace.database(0)
        for index in indexer_of(keyspace).indexes.values():
            contents = index.contents
            if contents is None:
                contents = new_contents(index.definition)
            if not index.is_built or index.dirty or contents.due(keyspace.stamp_ms):
                continue
            new = new_contents(index.definition)
            for key in filter(index.definition.covers, chain.from_iterable(db.values)):
                if (value := document_at(db, index.definition.on, key, as_logged=True)) is not None:
                    new.put(key, value, db.next_deadline(key))
            if contents.described() != new.described():
                raise Broken(f"an index holds {contents.described()}, and a new one {new.described()}")
            self.comparisons += 1

    def check_all_built(self) -> None:
        """Check after the calm that indexing has ended on every node, and that nobody waits for it."""
        for computer in self.cluster.computers.values():
            if computer.process is not None and computer.process.group.is_serving:
                status = computer.process.features.indexing.status()
                is_built = all(each.built_share == 1 for each in status.indexes)
                must(is_built, f"{computer.name} has not built its indexes after the storm")
                must(not status.waiting_queries, f"a query still waits on {computer.name}")


class Searcher(Caller):
    """Client that changes documents and indexes, and queries them, also in pipelines and transactions."""

    def __init__(self, searches: Searches, number: int) -> None:
        super().__init__(searches.cluster, f"searcher {number}")
        self._searches = searches
        self._chance = searches.cluster.knobs.chance(self.name)
        self._counter = counter_of(number)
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
            elif args[0] == b"HINCRBY":
                acknowledged = self._searches.acknowledged
                acknowledged[self._counter] = max(acknowledged[self._counter], reply)
                self._known[self._counter] = reply
            elif args[:3] == [b"FT.SEARCH", b"all", b"*"]:
                found = documents_of(reply)
                for key, least in self._known.items():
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
            name = b"%b %d" % (self._counter, next(self._numbers))
            request = aggregation(b"all", chance.choice((b"*", b"*", b"-@tag:{red}", KNN)), name)
        commands = [request, *(self._write() for _ in range(chance.choice((0, 0, 1, 2))))]
        chance.shuffle(commands)
        return [[b"MULTI"], *commands, [b"EXEC"]] if chance.random() < 0.3 else commands

    def _commands(self) -> list[Args]:
        chance = self._chance
        if chance.random() < (0.7 if self._cursor else 0.1):
            return self._paging()
        if chance.random() < 0.03:  # no other client may see the swap, so it is undone at once
            swap = [b"SWAPDB", b"0", OTHER_DATABASE]
            return [[b"MULTI"], swap, query(b"few", b"*"), swap, self._query(), [b"EXEC"]]
        commands = [args for _ in range(chance.choice((1, 1, 2, 5))) for args in self._step()]
        if chance.random() < 0.3:
            return [[b"MULTI"], *commands, self._query(), [b"EXEC"]]
        return commands

    def _step(self) -> list[Args]:
        kind = self._chance.random()
        if kind < 0.4:
            return [self._query()]
        if kind < 0.5:
            return [[b"HINCRBY", self._counter, b"n", b"1"], query(b"all", b"*")]
        if kind < 0.6:
            return self._change_of_indexes()
        return [self._write()]

    def _query(self) -> Args:
        index = self._chance.choice((b"all", b"all", b"few", b"alias"))
        return query(index, self._chance.choice((*FILTERS, KNN)))

    def _change_of_indexes(self) -> list[Args]:
        chance = self._chance
        name = chance.choice(list(PREFIXES))
        create = b"FT.CREATE %b PREFIX 1 %b %b" % (name, PREFIXES[name], SCHEMA)
        ways = (
            *[[create]] * 5,
            [b"FT.DROPINDEX " + name, create],
            [b"FT.DROPINDEX few DD"],
            [b"FT.ALTER %b SCHEMA ADD more%d TAG" % (name, chance.randrange(9))],
            [b"FT.ALIASUPDATE alias " + name],
            [b"FT.INFO " + name],
        )
        return [line.split() for line in chance.choice(ways)]

    def _write(self) -> Args:
        chance = self._chance
        key = chance.choice(KEYS)
        other = chance.choice(KEYS)
        field = chance.choice((b"tag", b"n", b"text", b"v"))
        soon_ms = b"%d" % chance.choice((1, 10, 60, 400))
        whole = [
            *(b"HSET", key, b"tag", chance.choice((b"red", b"blue"))),
            *(b"n", b"%d" % chance.randrange(10), b"text", chance.choice((b"cat", b"dog", b"cat dog"))),
            *(b"v", struct.pack("<f", chance.randrange(1000))),
        ]
        return chance.choice(
            (
                *[whole] * 8,
                [b"HSET", key, b"n", b"no-number"],
                [b"HDEL", key, field],
                [b"DEL", key],
                [b"SET", key, b"a string", b"PX", soon_ms],
                [b"PEXPIRE", key, soon_ms],
                [b"PEXPIRE", key, soon_ms],
                [b"PERSIST", key],
                [b"HPEXPIRE", key, soon_ms, b"FIELDS", b"1", field],
                [b"HPEXPIRE", key, soon_ms, b"FIELDS", b"1", field],
                [b"HPERSIST", key, b"FIELDS", b"1", field],
                [b"RENAME", key, other],
                [b"COPY", key, other, b"REPLACE"],
                [b"MOVE", key, OTHER_DATABASE],
                [b"SUNIONSTORE", key, b"no-set"],
                [b"EVAL", b"redis.call('HSET', KEYS[1], 'tag', 'red')", b"1", key],
            )
        )


def _with_replies(request: Request) -> list[tuple[Args, Any]]:
    """Return the commands of a request with their replies. A failed transaction has only its error."""
    if request.commands[0] != [b"MULTI"]:
        return list(zip(request.commands, request.replies, strict=True))
    result = request.replies[-1]
    if not isinstance(result, list):
        return [(request.commands[-1], result)]
    return list(zip(request.commands[1:-1], result, strict=True))
