"""Change feeds, writers of their keys, and readers that copy these keys. There are three checks.

    In a replay of the log, a copy from the records must equal the store after every entry.
    Each record that a reader got from any node must be one that the replay makes.
    The copy of each reader must equal the store as of the reader's last record.

Readers begin under load. Small streams, flushes, and writers that damage the stream give them gaps.

Many ordinary seeds have one rule and two random writers beside their other clients. A *feed history*
(`tools/sim --feeds`) has no other clients. It has several rules, and sends every writing command of the table
(`tests.modules.feeds.trials`).
"""

from collections import Counter
from typing import TYPE_CHECKING, Final

from ironkv.modules.feeds.client import FeedRecord
from ironkv.state.commands.table import Args
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.types.stream_blocks import id_text
from tests.modules.feeds.copies import CopyingReader, EntryByEntry, differences, matching_keys
from tests.modules.feeds.trials import DATABASE, TRIALS, TrialWriter
from tests.serial.grammar import GROUPS, Grammar, Scale, templates
from tests.sim.checks import must
from tests.sim.whole.callers import Caller, Request
from tests.sim.whole.clients import CACHE, CACHED_KEYS, NOT_DONE
from tests.sim.whole.inspection import database_of

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster

STREAM: Final = b"feed"
SMALL_STREAM: Final = b"small"
WRITERS: Final = 2
READERS: Final = 2
TEMPLATES: Final = [
    template
    for text in GROUPS.values()
    for template in templates(text)
    if template and template[0] not in ("SELECT", "SWAPDB", "FLUSHALL", "MOVE", "COPY")
]
"""Commands of all types that stay within their database."""
SCRIPT: Final = b"redis.pcall(unpack(ARGV)) return redis.call('XLEN', 'feed')"
DAMAGE: Final = (b"DEL feed", b"XTRIM feed MAXLEN 0", b"XADD feed * a b", b"FLUSHDB")
EXTRAS: Final = (
    b"SET timer old PX 1", b"SET timer new PX 40", b"HSET timers a 1 b 2", b"HPEXPIRE timers 9 FIELDS 1 a",
    b"PEXPIRE timers 30", b"JSON.SET document $ [1]", b"JSON.ARRAPPEND document $ 2", b"PEXPIRE document 20",
    b"BF.INSERT filter CAPACITY 1 ITEMS a b", b"BF.ADD filter c", b"PEXPIRE filter 20",
    b"COPY timers copied REPLACE",
)  # fmt: skip


def _rule(stream: bytes, prefix: bytes, maxlen: int, value_bytes: int) -> Args:
    sizes = b"MAXLEN %d VALUES %d" % (maxlen, value_bytes)
    return [b"CHANGEFEED", b"CREATE", stream, b"PREFIX", prefix, *sizes.split()]


class FeedClients:
    """The clients of change feeds in one run."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        chance = cluster.knobs.chance("sizes of feeds")
        # A gap makes a copy begin anew. So the main stream of a feed history has room for any one entry.
        maxlens = (60, 200) if cluster.is_feed_history else (1, 3, 20, 200, 100_000)
        self.create = _rule(STREAM, b"", chance.choice(maxlens), chance.choice((0, 3, 40, 65_536)))
        self.databases = [DATABASE, CACHE] if cluster.evicting else [DATABASE]
        self._chance = chance
        self._readers: list[FeedFollower] = []
        self._trial_writers: list[TrialWriter] = []
        self.records = 0

    @property
    def trials(self) -> Counter[str]:
        """Number of successful trials, by command."""
        return sum((writer.succeeded for writer in self._trial_writers), Counter())

    def start(self) -> None:
        followed = [(self.databases[number % len(self.databases)], STREAM) for number in range(READERS)]
        if self.cluster.is_feed_history:
            self._start_trials()
            FeedWriter(self, 0).go_on()
            followed = [(DATABASE, SMALL_STREAM), *((index, STREAM) for index in self.databases)]
        else:
            for number in range(WRITERS):
                FeedWriter(self, number).go_on()
        for number, (index, stream) in enumerate(followed):
            reader = FeedFollower(self.cluster, number, index, stream)
            self._readers.append(reader)
            self.cluster.world.after(reader.chance.uniform(0, 3000), reader.go_on)

    def _start_trials(self) -> None:
        """Start the writers that share all trials among them. Each begins by creating the rules."""
        chance = self._chance
        rules = [
            [b"SELECT", b"0"],
            _rule(STREAM, b"w", 20, 40),
            *(args for index in self.databases for args in ([b"SELECT", b"%d" % index], self.create)),
            [b"SELECT", b"%d" % DATABASE],
            _rule(SMALL_STREAM, b"w0:", chance.choice((1, 3, 8)), 40),
            [*_rule(b"timers", b"w", 20, 40), b"EVENTS", b"expired"],
        ]
        trials = chance.sample(TRIALS, len(TRIALS))
        for number in range(WRITERS):
            own = self.cluster.knobs.chance(f"trials {number}")
            writer = TrialWriter(own, b"w%d" % number, trials[number::WRITERS], rules)
            self._trial_writers.append(writer)
            TrialCaller(self.cluster, number, writer).go_on()

    def check(self) -> None:
        machine = StateMachine()
        keyspace = machine.keyspace
        exact = EntryByEntry(keyspace)
        unchecked = [reader for reader in self._readers if reader.copying.last_id is not None]
        wrong: dict[str, list[str]] = {}
        for entry in self.cluster.checks.entries:
            machine.apply(entry)
            exact.check()
            for reader in unchecked:
                # A fetched value may be newer than its record. So only a reader that has caught up is exact.
                copying = reader.copying
                feed = keyspace.tables.change_feeds.by_stream.get((copying.db, copying.stream))
                is_level = feed is not None and id_text(feed.last_id) == copying.last_id
                if is_level and reader.has_caught_up and wrong.get(reader.name) != []:
                    database = database_of(keyspace, copying.db)
                    keys = matching_keys(database, feed.rule.prefixes)
                    wrong[reader.name] = differences(copying.copies, database, keys)
        must(not any(wrong.values()), f"the copy of a reader differs from the store: {wrong}")
        for reader in self._readers:
            for record in reader.received:
                made = exact.records.get((reader.copying.db, reader.copying.stream, record.id))
                must(record == made, f"{reader.name} has read {record}, and the replay makes {made}")
        self.records = len(exact.records)
        keyspace.close()


class FeedCaller(Caller):
    """Client that sends a request at drawn times, to a drawn node."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        super().__init__(cluster, name)
        self.chance = cluster.knobs.chance(name)

    def go_on(self) -> None:
        cluster = self.cluster
        if self.is_done():
            self.hang_up()
            return
        if not self.waiting:
            if self.computer is None or self.chance.random() < 0.1:
                self.hang_up()
                self.connect(self.chance.choice([*cluster.computers.values(), *cluster.leaders() * 3]))
            if self.computer is not None:
                self.send([Request(self.commands(), None)])
        cluster.world.after(self.chance.expovariate(1 / self.pause_ms()), self.go_on)

    def pause_ms(self) -> float:
        """Return the mean time between two requests."""
        return 60 if self.cluster.is_feed_history else 20

    def is_done(self) -> bool:
        raise NotImplementedError

    def commands(self) -> list[Args]:
        raise NotImplementedError

    def take(self, request: Request) -> None:
        errors = [str(reply) for reply in request.replies if isinstance(reply, Exception)]
        must(not any("internal error" in error for error in errors), f"{self.name}: {errors}")
        if self.cluster.is_feed_history and any(error.startswith(NOT_DONE) for error in errors):
            self.hang_up()


class FeedWriter(FeedCaller):
    """Client that creates the rules and changes their keys: alone, in transactions and in scripts."""

    def __init__(self, feeds: FeedClients, number: int) -> None:
        super().__init__(feeds.cluster, f"feed writer {number}")
        self._feeds = feeds
        self._grammar = Grammar(self.chance, Scale(self.chance, **feeds.cluster.knobs.sizes))

    def is_done(self) -> bool:
        return self.cluster.world.now > self.cluster.calm_from + 500

    def commands(self) -> list[Args]:
        chance = self.chance
        if chance.random() < 0.15:
            drop = [[b"CHANGEFEED", b"DROP", STREAM]] if chance.random() < 0.1 else []
            return [[b"SELECT", b"%d" % chance.choice(self._feeds.databases)], *drop, self._feeds.create]
        if self.cluster.is_feed_history and self.cluster.evicting and chance.random() < 0.3:
            keys = [b"cached%d" % chance.randrange(CACHED_KEYS - 1) for _ in range(3)]
            writes = [chance.choice(([b"SET", key, b"v"], [b"HSET", key, b"f", b"v"])) for key in keys]
            return [[b"SELECT", b"%d" % CACHE], *writes]
        commands = [self._command() for _ in range(chance.choice((1, 2, 8)))]
        if chance.random() < 0.3:
            commands = [[b"MULTI"], *commands, [b"EXEC"]]
        return [[b"SELECT", b"%d" % DATABASE], *commands]

    def _command(self) -> Args:
        chance = self.chance
        kind = chance.random()
        if kind < 0.02:
            return chance.choice(DAMAGE).split()
        args = chance.choice(EXTRAS).split() if kind < 0.25 else self._grammar.sound(chance.choice(TEMPLATES))
        return [b"EVAL", SCRIPT, b"0", *args] if chance.random() < 0.15 else args


class TrialCaller(FeedCaller):
    """Client that sends trials throughout the storm. If some are left then, it hurries through these."""

    def __init__(self, cluster: Cluster, number: int, writer: TrialWriter) -> None:
        super().__init__(cluster, f"trial writer {number}")
        self._writer = writer

    def pause_ms(self) -> float:
        return 70 if self.cluster.stormy else 10

    def is_done(self) -> bool:
        cluster = self.cluster
        return cluster.world.now > cluster.calm_from + (0 if self._writer.rounds else 2000)

    def commands(self) -> list[Args]:
        return self._writer.request()

    def take(self, request: Request) -> None:
        super().take(request)
        self._writer.take(request.replies)


class FeedFollower(FeedCaller):
    """Client that keeps a copy of the keys of one rule."""

    def __init__(self, cluster: Cluster, number: int, db: int, stream: bytes) -> None:
        super().__init__(cluster, f"feed reader {number}")
        self.received: list[FeedRecord] = []
        self.copying = CopyingReader(db, stream, self.received.append)
        self._dialogue = self.copying.run(block_ms=100, count=self.chance.choice((3, 1000)))
        self._reads = next(self._dialogue)
        self.has_caught_up = False
        """Whether its last read of the stream has found nothing."""

    def is_done(self) -> bool:
        return self.cluster.world.now > self.cluster.calm_from + 2500

    def commands(self) -> list[Args]:
        return [[b"SELECT", b"%d" % self.copying.db], *self._reads]

    def take(self, request: Request) -> None:
        if any(isinstance(reply, Exception) for reply in request.replies):
            self.hang_up()
            return
        if self._reads[0][0] != b"CHANGEFEED":
            self.has_caught_up = self._reads[0][0] == b"XREAD" and not request.replies[1]
        self._reads = self._dialogue.send(request.replies[1:])
