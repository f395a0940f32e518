"""Random pipelines of commands, transactions, WATCH and scripts.

The log does not name clients, so a write is found there by its words. Two writes with the same words are
therefore sent only if their order is certain, and if it is clear which of them the log must have. A
transaction or script that writes also assigns a mark.
"""

from collections import defaultdict
from collections.abc import Callable
from itertools import count
from random import Random
from typing import Any, Final

from ironkv.state.commands import missing_keys, registry  # noqa: F401  (`registry` fills the table)
from ironkv.state.commands.table import TABLE, WRITE, Command
from tests.serial import documents, filters, grammar
from tests.serial.grammar import (
    DATABASES,
    DOCUMENT_KEYS,
    FIELDS,
    FILTER_KEYS,
    ITEMS,
    KEYS,
    Args,
    Grammar,
    Scale,
    Template,
    templates,
)
from tests.serial.operations import (
    LIBRARY,
    MARK_KEY,
    READING_SCRIPT,
    SCRIPT,
    SHA,
    Kind,
    Operation,
    Outcome,
    Part,
    Script,
    Session,
)

GROUPS: Final = {name: templates(text) for name, text in grammar.GROUPS.items()}
EXACT: Final = templates(grammar.EXACT)
OVERRIDDEN: Final = templates(grammar.OVERRIDDEN)
WHOLESALE: Final = templates(grammar.WHOLESALE)
BLOCKING: Final = templates(grammar.BLOCKING)
BULK: Final = templates(
    "GET string; SET string v; SET string v EX s; SET string v NX; INCR number; RPUSH =l1 v; LPUSH =l1 v; "
    "LPOP =l1; RPOP =l1; SADD =t1 m; SPOP =~set; HSET =h1 f v; ZADD =z1 x m; ZPOPMIN =z1; MSET {string v}; "
    "LRANGE list 0 -1; HGET hash f; XADD stream id f v"
)
"""Commands of which a pipeline has several in a row, because the server handles such runs together."""
ODD_OPTIONS: Final = [
    each for group in GROUPS.values() for each in group if any(part[0] == "[" for part in each)
]
"""Templates with options."""
ODD_TIMES: Final = [each for each in ODD_OPTIONS if "'EX'" in str(each)]
"""Templates with a time among their options. The log gets these commands of a script in another form."""
WHOLE_VALUE: Final = templates(
    "TYPE =?; PEXPIRETIME =?; GET =?; LRANGE =? 0 -1; SMEMBERS =?; HGETALL =?; ZRANGE =? 0 -1 WITHSCORES; "
    f"HPEXPIRETIME =? FIELDS {len(FIELDS)} {' '.join('=' + each.decode() for each in FIELDS)}; "
    "XRANGE =? - +; XINFO GROUPS =?; XPENDING =? =g1 - + 1000"
)
"""Reads that together show everything about the key `?`, whatever its type."""

Words = tuple[bytes, ...]


def words_of(args: Args) -> Words:
    """Return a write as the log holds it."""
    if len(args) == 2 and args[0].upper() == b"SPOP":  # with its chosen member, it is logged with a count
        return b"SPOP", args[1], b"1"
    return args[0].upper(), *args[1:]


def row_of(args: Args) -> Command | None:
    """Return the row of a command, whatever its arguments; None if there is none."""
    row = TABLE.get(args[0].upper())
    return row.subcommands.get(args[1].upper()) if row is not None and row.subcommands else row


def writes(args: Args) -> bool:
    row = row_of(args)
    return row is not None and row.route is WRITE


def may_be_noop(args: Args) -> bool:
    """Return whether the leader may answer a valid write without logging it."""
    row = row_of(args)
    name, *words = (each.upper() for each in args)
    if name in (b"SORT", b"GEORADIUS", b"GEORADIUSBYMEMBER") and not {b"STORE", b"STOREDIST"} & {*words}:
        return True
    return row is not None and len(args) >= row.noop_args_min


def reply_shows_noop(args: Args) -> bool:
    """Return whether a write has changed nothing exactly if its reply is null, 0 or empty, as for RPOP.

    SPOP is left out because the log has its effects instead of the request, and EXPIRE because the replay
    needs the time of the entry.
    """
    name = args[0].upper().decode(errors="replace")
    return name in missing_keys.NAMES and name != "SPOP" and "EXPIRE" not in name


class Workload:
    """Operations of all clients of one run. Each run has its own mixture."""

    def __init__(
        self,
        chance: Random,
        source: tuple[str, int],
        scale: Scale | None = None,
        json_share: float = 0.0,
        bloom_share: float = 0.0,
    ) -> None:
        """`source` is the address for IRONKV FOLLOW. No server with keys may listen there.

        `json_share` and `bloom_share` are the shares of the commands for JSON documents and Bloom filters.
        """
        self._chance = chance
        self._json_share = json_share
        self._bloom_share = bloom_share
        self._watched_keys = [*KEYS, MARK_KEY, MARK_KEY, *(DOCUMENT_KEYS * 3 if json_share else ())]
        if bloom_share:
            self._watched_keys += FILTER_KEYS * 3
        self._grammar = Grammar(chance, scale)
        self._source = source[0].encode(), b"%d" % source[1]
        self._ticks = count(1)
        self._marks = count(1)
        self.operations: list[Operation] = []
        """Operations in the order in which they were sent."""
        self._same_words: defaultdict[Words, list[Operation]] = defaultdict(list)
        groups = chance.sample(sorted(GROUPS), chance.choice((1, 2, 3, len(GROUPS))))
        self._templates = [each for group in (*groups, *groups, "keys") for each in GROUPS[group]]
        self._odd_share = chance.choice((0.05, 0.2, 0.4))
        self._exact_share = chance.choice((0.0, 0.1, 0.3))
        migration_draw = chance.random()
        self.migrates = migration_draw < 0.3
        """Whether migrations begin and end. Only a cluster without functions can begin one."""
        self._ending_share = 0.005 if migration_draw < 0.1 else 0.2
        """How often a client ends the migration. Only a long one sees its source fail over or get lost."""
        self._may_follow = False
        self._makers: dict[Callable[[Session], list[Operation]], float] = {
            self._single: 10,
            self._run: chance.choice((0.5, 2)),
            self._transaction: chance.choice((0.5, 3)),
            self._script: chance.choice((1, 5, 15)),
            self._watch: chance.choice((0, 1, 4)),
            self._blocking: chance.choice((0, 1, 3)),
            self._wholesale: 0.1,
            self._migration: 0.3 * self.migrates,
        }

    # -- what clients call

    def session(self, name: str) -> Session:
        """Return a new session. Its client must send `greeting` and get the replies first."""
        return Session(name, self._chance.choice((0, 0, 0, 1)), self._chance.choice((2, 3)))

    def greeting(self, session: Session) -> list[Args]:
        return [[b"HELLO", b"%d" % session.proto], [b"SELECT", b"%d" % session.database]]

    def preparations(self) -> list[Args]:
        """Return the commands that EVALSHA and FCALL need. Until one has arrived, these are refused."""
        load = [b"SCRIPT", b"LOAD", SCRIPT]
        return [load] if self.migrates else [load, [b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY]]

    def pipeline(self, session: Session) -> list[Operation]:
        """Return operations, which the client must send now and together."""
        chance = self._chance
        operations = []
        if self._may_follow and chance.random() < self._ending_share:
            operations += self._end_of_migration(session)
        for make in chance.choices(
            [*self._makers], [*self._makers.values()], k=chance.choice((1, 1, 2, 3, 6))
        ):
            operations += make(session)
        if not operations or chance.random() < 0.3:  # a read that depends on the writes in front of it
            operations += self._plain(session, [b"GET", MARK_KEY])
        return self._begun(operations)

    def lone_script(self, session: Session) -> list[Operation]:
        """Return a pipeline of one script."""
        return self._begun(self._script(session))

    def answered(self, operation: Operation, replies: list[Any]) -> None:
        operation.answer(replies, next(self._ticks))

    def last_write(self, session: Session) -> list[Operation]:
        """Return the operation that ends a migration, if there is one."""
        return self._begun(self._plain(session, self._no_one(b"DISCARD")))

    def whole_state(self, name: str) -> list[list[Operation]]:
        """Return reads of everything, for one new session in each database."""
        reads = [
            [key if word == b"?" else word for word in self._grammar.sound(template)]
            for key in KEYS
            for template in WHOLE_VALUE
        ]
        reads += [[b"KEYS", b"*"], [b"GET", MARK_KEY], [b"SCARD", b"~set"], [b"XLEN", b"~stream"]]
        reads += [[b"PFCOUNT", b"~hll"], [b"ZRANGE", b"~geo", b"0", b"-1", b"WITHSCORES"]]
        if self._json_share:
            reads += [[read, key] for key in DOCUMENT_KEYS for read in (b"JSON.GET", b"PEXPIRETIME")]
        if self._bloom_share:
            for key in FILTER_KEYS:
                reads += [[b"BF.MEXISTS", key, *ITEMS], [b"BF.CARD", key], [b"PEXPIRETIME", key]]
        sessions = [Session(name, database, 2) for database in DATABASES]
        return [self._begun([Operation(each, Kind.READ, [args]) for args in reads]) for each in sessions]

    def _begun(self, operations: list[Operation]) -> list[Operation]:
        for operation in operations:
            operation.began = next(self._ticks)
        self.operations += operations
        return operations

    # -- commands

    def _command(self, *, may_be_odd: bool = True, reading: bool = False) -> Args:
        """Return a command. Without `may_be_odd` it suits `redis.call`, and so is not a module's."""
        chance = self._chance
        while True:
            if may_be_odd and self._json_share and chance.random() < self._json_share:
                args = self._grammar.sound(chance.choice(documents.TEMPLATES))
            elif may_be_odd and self._bloom_share and chance.random() < self._bloom_share:
                args = self._grammar.sound(chance.choice(filters.TEMPLATES))
            elif chance.random() < self._exact_share:
                args = self._grammar.sound(chance.choice(EXACT))
            elif may_be_odd and chance.random() < self._odd_share / 10:
                args = self._grammar.sound(chance.choice(OVERRIDDEN))
            elif may_be_odd and chance.random() < self._odd_share:
                args = self._grammar.odd(
                    chance.choice(chance.choice((self._templates, ODD_OPTIONS, ODD_TIMES)))
                )
            else:
                args = self._grammar.sound(chance.choice(self._templates))
            if not (reading and writes(args)):
                return args

    def _plain(self, session: Session, args: Args, times: int = 1) -> list[Operation]:
        """Return a command as `times` operations, or none if the log could confuse it with an earlier one."""
        if not writes(args):
            return [Operation(session, Kind.READ, [args]) for _ in range(times)]
        earlier = self._same_words[words_of(args)]
        if may_be_noop(args) and not reply_shows_noop(args):
            times = 0 if earlier else 1
        elif any(each.outcome not in (Outcome.ANSWERED, Outcome.NOT_DONE) for each in earlier):
            times = 0
        operations = [Operation(session, Kind.WRITE, [args]) for _ in range(times)]
        earlier += operations
        return operations

    def _single(self, session: Session) -> list[Operation]:
        return self._plain(session, self._command())

    def _wholesale(self, session: Session) -> list[Operation]:
        return self._plain(session, self._grammar.sound(self._chance.choice(WHOLESALE)))

    def _run(self, session: Session) -> list[Operation]:
        template = self._chance.choice(BULK)
        length = self._chance.choice((2, 4, 9))
        commands = [self._grammar.sound(template) for _ in range(length)]
        if commands[0] == commands[1]:
            return self._plain(session, commands[0], length)
        return [operation for args in commands for operation in self._plain(session, args)]

    def _blocking(self, session: Session) -> list[Operation]:
        args = self._grammar.sound(self._chance.choice(BLOCKING))
        return [Operation(session, Kind.BLOCKING if writes(args) else Kind.READ, [args])]

    # -- scripts and transactions

    def _mark(self) -> Args:
        """Return the assignment of a new mark. Its reply shows whether it has seen the one before."""
        return [b"SET", MARK_KEY, b"%d" % next(self._marks), b"GET"]

    def _calls(self, *, reading: bool) -> Script:
        chance = self._chance
        # IronKV finds some wrong arguments sooner than Redis, so `call` would end only one of the scripts.
        how = chance.choice((b"pcall", b"pcall", b"call"))
        calls = [
            self._command(may_be_odd=how == b"pcall", reading=reading)
            for _ in range(chance.choice((1, 2, 5)))
        ]
        if chance.random() < 0.1:
            calls.insert(chance.randrange(len(calls)), [b"SELECT", b"%d" % chance.choice(DATABASES)])
        heads = [[b"EVAL", SCRIPT], [b"EVALSHA", SHA], [b"FCALL", b"run"]]
        if reading:
            heads += [[b"EVAL", READING_SCRIPT], [b"EVAL_RO", SCRIPT], [b"FCALL_RO", b"look"]]
        return Script(chance.choice([each for each in heads if self._is_loaded(each)]), how, calls)

    def _is_loaded(self, head: Args) -> bool:
        return not (self.migrates and head[0].startswith(b"FCALL"))

    def _script(self, session: Session, first: Args | None = None) -> list[Operation]:
        if first is None and self._chance.random() < 0.3:
            return [Operation(session, Kind.READ, [self._calls(reading=True)])]
        script = self._calls(reading=False)
        mark = self._mark()
        script.calls[:0] = [mark] if first is None else [mark, first]
        return [Operation(session, Kind.MARKED, [script], mark=mark[2])]

    def _part(self, *, reading: bool) -> Part:
        chance = self._chance
        if chance.random() < 0.15:
            script = self._calls(reading=reading)  # not by name: a missing one would fail alone
            return script._replace(
                head=[b"EVAL_RO" if reading and chance.random() < 0.5 else b"EVAL", SCRIPT]
            )
        if chance.random() < 0.05:
            return chance.choice(([b"PING"], [b"ECHO", b"x"], [b"UNWATCH"]))
        if not reading and chance.random() < 0.05:
            return self._grammar.sound(chance.choice(BLOCKING))
        return self._command(reading=reading)

    def _transaction(self, session: Session) -> list[Operation]:
        chance = self._chance
        reading = chance.random() < 0.25
        parts = [self._part(reading=reading) for _ in range(chance.choice((1, 2, 4)))]
        if chance.random() < 0.1:
            parts = [
                [b"SELECT", b"%d" % (1 - session.database)],
                *parts,
                [b"SELECT", b"%d" % session.database],
            ]
        watch = session.watch
        session.watch = None
        if reading:
            return [Operation(session, Kind.READ, parts, is_transaction=True, watch=watch)]
        mark = self._mark()
        parts.insert(chance.choice((0, len(parts))), mark)
        return [Operation(session, Kind.MARKED, parts, is_transaction=True, mark=mark[2], watch=watch)]

    def _watch(self, session: Session) -> list[Operation]:
        """Return WATCH, or the transaction for the last one, which an earlier pipeline may have sent."""
        if session.watch is not None:
            return self._transaction(session)
        keys = self._chance.sample(self._watched_keys, self._chance.choice((1, 2, 4)))
        session.watch = Operation(session, Kind.WATCH, [[b"WATCH", *keys]])
        return [session.watch, *(self._transaction(session) if self._chance.random() < 0.5 else ())]

    # -- migrations: their begin and end share a batch with writes and scripts

    def _migration(self, session: Session) -> list[Operation]:
        self._may_follow = True
        flush = self._transaction(session)[0]  # FLUSHALL alone could be sent only until one has no reply
        mark = self._mark()
        flush.kind = Kind.MARKED
        flush.parts = [mark, [b"FLUSHALL"]]
        flush.mark = mark[2]
        follow = [b"IRONKV", b"FOLLOW", *self._source, b"AUTH", b"user", mark[2]]
        return [flush, *self._plain(session, follow), *self._dependent_writes(session)]

    def _end_of_migration(self, session: Session) -> list[Operation]:
        discard = self._chance.random() < 0.6
        self._may_follow = not discard or self._chance.random() < 0.5  # the request may not arrive
        end = self._no_one(b"DISCARD") if discard else self._no_one()
        return [*self._plain(session, end), *self._dependent_writes(session)]

    def _no_one(self, *option: bytes) -> Args:
        """Return IRONKV FOLLOW NO ONE. The case of its letters tells one from another."""
        words = (b"FOLLOW", b"NO", b"ONE", *option)
        return [b"IRONKV", *(bytes(self._chance.choice((c, c + 32)) for c in word) for word in words)]

    def _dependent_writes(self, session: Session) -> list[Operation]:
        """Return a write, and a script that can succeed only after it."""
        push = self._grammar.sound(_PUSH)
        return [*self._plain(session, push), *self._script(session, [b"LSET", push[1], b"0", push[2] + b"'"])]


_PUSH: Final[Template] = ["RPUSH", "list", "v"]
