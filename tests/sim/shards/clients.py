"""Clients: requests on keys of all types that follow MOVED, and their history.

Each step of a move sets off some requests. Those on the keys of `Clients.keys` are judged by their replies.
The others only change the moving slots, which `checks` compares at each hand-over.
"""

import json
from collections.abc import Callable
from functools import cache
from itertools import count
from math import inf
from string import ascii_lowercase
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ironkv.errors import SLOT_IS_MOVING
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.slots import slot_of
from tests.sim.checks import must
from tests.sim.shards.machine import Machine, Task
from tests.sim.whole.history import History, Op
from tests.sim.whole.world import WALL_MS
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.shards.cluster import Cluster, Shard

MOVING_SLOTS: Final = range(6, 9)
STILL_SLOT: Final = 9
"""Slot that never moves."""
SLOTS_IN_USE: Final = (*MOVING_SLOTS, STILL_SLOT)
AT_ONCE: Final = 6
"""Maximum requests in flight that a step of a move may have set off."""
NOT_DONE: Final = (
    "MOVED ",
    "TRYAGAIN ",
    "CLUSTERDOWN ",
    "LOADING ",
    "OOM ",
    "MISCONF ",
    "UNBLOCKED ",
    "EXECABORT ",
)
"""Errors that say that nothing was done, and that clients of Redis Cluster know."""
FAR_MS: Final = int(WALL_MS) + 10_000_000
"""Deadline that no run reaches."""
CALL: Final = "return(redis.call(unpack(ARGV)))"


def _last(replies: list[Any]) -> Any:
    return replies[-1]


def _popped(replies: list[Any]) -> Any:
    return replies[0] and replies[0][1]


def _with_deadline(replies: list[Any]) -> Any:
    """Return a value whose text is its deadline."""
    value = replies[0]
    deadline = replies[1][0] if type(replies[1]) is list else replies[1]
    must(deadline == (-2 if value is None else int(value)), f"the value {value} has the deadline {deadline}")
    return value


class Form(NamedTuple):
    """One way to do an operation of the history. Several commands form a transaction."""

    kind: str
    commands: str
    """K stands for the key and V for a new value, which is also a deadline."""
    reply: Callable[[list[Any]], Any] = _last


FORMS: Final[dict[str, tuple[Form, ...]]] = {
    "string": (
        Form("get", "GET K"), Form("set", "SET K V"), Form("getset", "SET K V GET"), Form("del", "DEL K"),
        Form("append", "APPEND K V"), Form("swap", "SET K V"),
    ),
    "counter": (Form("get", "GET K"), Form("incr", "INCR K"), Form("incr", "INCR K")),
    "hash": (Form("get", "HGET K f"), Form("incr", "HINCRBY K f 1"), Form("del", "HDEL K f")),
    "list": (
        Form("list", "LRANGE K 0 -1"), Form("push", "RPUSH K V"), Form("push", "RPUSH K V"),
        Form("pop", "LPOP K"), Form("pop", "BLPOP K 0.1", _popped), Form("pop", "BLPOP K 0.02", _popped),
    ),
    "set": (Form("members", "SMEMBERS K"), Form("add", "SADD K V"), Form("take", "SPOP K")),
    "zset": (
        Form("members", "ZRANGE K 0 -1"), Form("add", "ZADD K 1 V"), Form("take", "BZPOPMIN K 0.05", _popped),
    ),
    "stream": (
        Form("list", "XRANGE K - +", lambda replies: [fields[1] for _, fields in replies[0]]),
        Form("push", "XADD K * f V; XLEN K"),
    ),
    "document": (
        Form("list", "JSON.GET K", lambda replies: [b"%d" % each for each in json.loads(replies[0] or "[]")]),
        Form("push", "JSON.SET K $ [] NX; JSON.ARRAPPEND K . V"),
    ),
    "filter": (
        Form("contains", "BF.MEXISTS K V"), Form("insert", "BF.INSERT K CAPACITY 1 ITEMS V"),
        Form("insert", "BF.INSERT K CAPACITY 2000 ITEMS V"), Form("insert", "BF.ADD K V"),
    ),
    "lasting": (Form("get", "GET K; PEXPIRETIME K", _with_deadline), Form("set", "SET K V PXAT V")),
    "lasting-field": (
        Form("get", "HGET K f; HPEXPIRETIME K FIELDS 1 f", _with_deadline),
        Form("set", "HSETEX K PXAT V FIELDS 1 f V"),
    ),
    "lock": (Form("holder", "GET K"), Form("lock", "SET K V NX PX 8"), Form("lock", "SET K V NX PX 60")),
}  # fmt: skip
"""Operations on each type of key. The first one reads all of it, and the second one writes."""

NOISE: Final = (
    "SET Ka V", "SET Ka V PX 5", "SET Kb V PX 40", "SET Kc V PXAT V", "SET Kd V EX 9000", "PERSIST Kb",
    "DEL Ka Kc", "MSET Ka V Ke V Kf V", "GETEX Ke PXAT V", "COPY Kh Kg REPLACE", "RENAME Ke Kf",
    "HSET Kh f V g V h V", "HPEXPIRE Kh 10 FIELDS 1 f", "HPEXPIREAT Kh V FIELDS 1 g",
    "HPERSIST Kh FIELDS 1 f", "PEXPIREAT Kl V", "RPUSH Kl V 1 2 3 4 5 6 7 8", "LMOVE Kl Km LEFT RIGHT",
    "BLMOVE Km Kl LEFT RIGHT 0.02", "SADD Ks V 1 2 3", "SPOP Ks 2", "SORT Ks STORE Kn", "ZADD Kz 1.5 V 2 a",
    "ZUNIONSTORE Ky 2 Kz Ks", "PFADD Kp V", "SETBIT Kq 70 1", "GEOADD Ko 1 2 V", "XADD Kx * f V",
    "XGROUP CREATE Kx g 0 MKSTREAM", "XREADGROUP GROUP g c STREAMS Kx >", "XREAD BLOCK 30 STREAMS Kx $",
    "EVAL redis.call('set',ARGV[1],'x','px',20) 0 Ku", "JSON.SET Kj $ V", 'JSON.MERGE Kj $ {"a":[1,2]}',
    "JSON.DEL Kj $..a", "SCRIPT LOAD return(1)", "SCRIPT FLUSH", "BF.INSERT Kr CAPACITY 2 ITEMS V 1 2",
)  # fmt: skip
"""Commands whose replies are not judged. K stands for a hash tag."""
LARGE: Final = (
    "SET Ka LONG", "SET Kb LONG PX 40", "RPUSH Kl MANY", "RPUSH Kl V LONG", "SADD Ks MANY", "SADD Ks LONG",
    "HSET Kh PAIRS", "HSET Kh LONG LONG", "HSETEX Kh PX 30 FIELDS COUNT PAIRS",
    "HSETEX Kh PXAT V FIELDS COUNT PAIRS", "ZADD Kz PAIRS", "ZADD Kz 1 LONG", "XADD Kx * PAIRS",
    "XADD Kx * f LONG", "XREADGROUP GROUP g LONG STREAMS Kx >", 'JSON.SET Kj $ {"a":["LONG"],"b":"LONG"}',
    "BF.INSERT Kv CAPACITY 4000 ITEMS MANY",
)  # fmt: skip
"""Further such commands, whose sizes a seed draws: a LONG string, MANY numbers, or COUNT PAIRS of these."""


@cache
def tag_of(slot: int) -> str:
    return next(tag for number in count() if slot_of((tag := f"{{{number}}}").encode()) == slot)


def _words(command: str, key: str, value: int) -> list[bytes]:
    """Return a command in which the key and the value replace K and V."""
    words = (
        key + word[1:] if word[0] == "K" else str(value) if word == "V" else word for word in command.split()
    )
    return [word.encode() for word in words]


def _errors(replies: list[Any]) -> list[str]:
    return [
        text
        for each in replies
        for text in (_errors(each) if type(each) is list else [str(each)] * isinstance(each, Error))
    ]


def _has_been_shard(keyspace: Keyspace) -> bool:
    return keyspace.tables.sharding is not None or keyspace.tables.former_sharding is not None


class Clients:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._chance = cluster.chance
        self._world = cluster.world
        self.history = History()
        self.history.early_by = self.history.late_by = inf  # a lock may expire at any time, but never returns
        self._types = self._chance.sample(sorted(FORMS), 3)
        self.keys = {
            f"{'cached' * (cluster.evicts and 'lasting' in name)}{tag_of(slot)}{name}": (slot, name)
            for slot in SLOTS_IN_USE
            for name in self._types
        }
        """Slot and type of each key of the history. It knows that those named `cached` may be evicted."""
        self._owners = dict.fromkeys(SLOTS_IN_USE, cluster.shards[0].machines[0])
        """Node that was last named for each slot."""
        self._values = count(FAR_MS)
        self.in_flight = 0
        self.is_active = False

    def fill(self) -> Task[None]:
        """Put keys of all types into the slots."""
        commands = [
            self._sized(command, slot)
            for slot in SLOTS_IN_USE
            for command in self._chance.sample(NOISE, 10) + self._chance.sample(LARGE, 2)
            if not command.startswith(("BL", "XREAD ", "EVAL", "SCRIPT"))
        ]
        yield from self._cluster.shards[0].leader().ask(*commands)
        self.is_active = True

    def _sized(self, command: str, slot: int) -> list[bytes]:
        """Return a command of `NOISE` or `LARGE` for a slot."""
        value = next(self._values)
        size = self._cluster.large_bytes
        count = size // 50 + 1
        numbers = [str(value % 40 + number) for number in range(2 * count)]
        long = "".join(self._chance.choices(ascii_lowercase, k=size)) if "LONG" in command else ""
        command = command.replace("LONG", long).replace(" COUNT ", f" {count} ")
        command = command.replace("MANY", " ".join(numbers)).replace("PAIRS", " ".join(numbers))
        return _words(command, tag_of(slot), value)

    def read_all(self) -> Task[None]:
        for key, (slot, name) in self.keys.items():
            while self.history.size_of(key.encode()):
                if (yield from self._judged(key, slot, FORMS[name][0], None)):
                    break
                yield 20.0

    # -- what sets requests off

    def meet_step(self, slots: list[int], machine: Machine) -> None:
        """Send requests for the slots of a move, which has just taken a step on this machine."""
        chance = self._chance
        while self.is_active and self.in_flight < AT_ONCE and chance.random() < 0.55:
            slot = chance.choice(slots if slots and chance.random() < 0.9 else SLOTS_IN_USE)
            self._begin(
                slot,
                machine if chance.random() < 0.3 else None,
                chance.choice((0, 1, 1, 20)) * self._cluster.delay(),
            )

    def meet_leader(self, machine: Machine) -> None:
        """Send requests to a new leader, which has not applied the entries of the last one yet."""
        sharding = machine.process and machine.process.keyspace.tables.sharding
        for slot in SLOTS_IN_USE if self.is_active and sharding else ():
            if sharding and sharding.owned[slot]:
                self._begin(slot, machine, 0.0)

    def meet_former_owner(self, slot: int, source: Shard, target: Shard) -> None:
        """Write a key at its new shard, and read it at the old one, which may not know of the change."""
        key = self._chance.choice([key for key, each in self.keys.items() if each[0] == slot])
        forms = FORMS[self.keys[key][1]]

        def requests() -> Task[None]:
            yield from self._judged(key, slot, forms[1], target.leader())
            yield self._chance.choice((0.0, 60.0))
            yield from self._judged(key, slot, forms[0], source.leader())
            self.in_flight -= 1

        if self.is_active:
            self.in_flight += 1
            self._cluster.spawn(requests())

    def delete_some(self, slot: int, shard: Shard) -> Task[None]:
        """Delete half of the keys that are not judged."""
        keys = [f"{tag_of(slot)}{letter}".encode() for letter in self._chance.sample(ascii_lowercase, 13)]
        yield from shard.leader().ask([b"DEL", *keys])

    def _begin(self, slot: int, machine: Machine | None, delay_ms: float) -> None:
        def request() -> Task[None]:
            yield delay_ms
            if self._chance.random() < 0.35:
                yield from self._noise(slot, machine)
            else:
                key = self._chance.choice([key for key, each in self.keys.items() if each[0] == slot])
                yield from self._judged(key, slot, self._chance.choice(FORMS[self.keys[key][1]]), machine)
            self.in_flight -= 1

        self.in_flight += 1
        self._cluster.spawn(request())

    # -- requests

    def _noise(self, slot: int, machine: Machine | None) -> Task[None]:
        chosen = self._chance.sample(NOISE, self._chance.choice((1, 2, 5)))
        if self._chance.random() < 0.15:
            chosen.append(self._chance.choice(LARGE))
        commands = [self._sized(command, slot) for command in chosen]
        if self._chance.random() < 0.2:
            commands = [[b"MULTI"], *commands, [b"EXEC"]]
        elif self._chance.random() < 0.1:  # a run, which is applied in bulk
            commands = [_words(f"SET K{n} V", tag_of(slot), next(self._values)) for n in range(6)]
        for _ in range(2):
            machine = machine or self._owners[slot]
            if not self._cluster.checks.has_joined(machine.shard):  # with a key, it never could
                break
            replies = yield from machine.ask(*commands)
            machine = None
            if not self._follows(slot, _errors(replies or [])):
                break

    def _follows(self, slot: int, errors: list[str]) -> bool:
        """Note the node that MOVED names. Return False if no error is a redirect."""
        for error in errors:
            must(
                slot != STILL_SLOT or str(SLOT_IS_MOVING) not in error, "a slot that does not move is refused"
            )
            if error.startswith("MOVED "):
                _, named, address = error.split()
                machine = self._cluster.by_port.get(int(address.partition(":")[2]))
                must(machine is not None, f"{error} names no port for clients")
                assert machine is not None
                self._owners[int(named)] = machine
                return True
        return False

    def _judged(self, key: str, slot: int, form: Form, machine: Machine | None) -> Task[bool]:
        """Do an operation of the history, and follow redirects. Return whether it has a reply."""
        for _ in range(4):
            op = Op(form.kind, key.encode(), b"", self._world.now)
            errors = yield from self._try(op, form, machine or self._owners[slot])
            machine = None
            if errors == []:
                op.ended = self._world.now
                self._cluster.counts["operations"] += 1
                return True
            if errors is None or any(error.startswith("UNKNOWN ") for error in errors):
                if form is FORMS[self.keys[key][1]][0]:
                    self.history.did_not_happen(op)
                return False
            self.history.did_not_happen(op)
            must(
                all(each.startswith(NOT_DONE) for each in errors),
                f"{form.commands} is answered with {errors}",
            )
            if not self._follows(slot, errors):
                self._owners[slot] = self._chance.choice([*self._cluster.by_port.values()])
                yield 10.0
        return False

    def commands_of(self, op: Op, form: Form) -> list[list[bytes]]:
        """Give an operation its value, enter it into the history, and return its commands."""
        value = next(self._values)
        op.value = b"%d" % value
        self.history.began(op)
        commands = [_words(each, op.key.decode(), value) for each in form.commands.split(";")]
        if form.kind == "contains":  # a filter cannot list its items, so ask for all that it may have
            commands[0] += self.history.values_of(op.key, "insert")
            op.expected = commands[0][2:]
        return commands

    def _try(self, op: Op, form: Form, machine: Machine) -> Task[list[str] | None]:
        """Send an operation once. Return its errors, or None if its outcome is unknown."""
        chance = self._chance
        commands = self.commands_of(op, form)
        value = int(op.value)
        line = machine.line()
        if line is None or machine.process is None or not _has_been_shard(machine.process.keyspace):
            if line is not None:
                line.is_used = False
            return ["CLUSTERDOWN no node of this cluster listens there"]
        if form.kind == "swap":
            read = yield line.ask([b"WATCH", op.key], [b"GET", op.key])
            if read is None or _errors(read):
                line.close()
                return _errors(read or []) or ["CLUSTERDOWN the connection has ended"]
            op.expected = read[1]
            yield chance.choice((0.0, 5.0, 60.0))
        is_script = not form.commands.startswith(("BL", "BZ")) and chance.random() < 0.2
        if is_script:
            commands = [[b"EVAL", CALL.encode(), b"1", op.key, *each] for each in commands]
        is_transaction = len(commands) > 1 or form.kind == "swap" or chance.random() < 0.15
        ahead = [_words("SET Kw V", tag_of(slot_of(op.key)), value)] * (
            chance.random() < 0.15 and form.kind != "swap"
        )
        requests = [*ahead, *([[b"MULTI"], *commands, [b"EXEC"]] if is_transaction else commands)]
        if is_script:  # a follower runs it after READONLY, and must still read no stale value
            replies = yield line.ask([b"READONLY"], *requests, [b"READWRITE"])
            replies = replies and replies[1:-1]
        else:
            replies = yield line.ask(*requests)
        line.is_used = False
        if replies is None:
            return None
        if errors := _errors(replies[len(ahead) :]):
            return errors
        replies = replies[-1] if is_transaction else replies[-1:]
        if replies is None:
            return ["EXECABORT a watched key has changed"]
        op.reply = form.reply(replies)
        return []
