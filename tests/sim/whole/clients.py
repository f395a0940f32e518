"""Clients: they send random commands to random nodes, and record the replies."""

from typing import TYPE_CHECKING, Any

from ironkv.server import connection
from tests.server.long_reads import OUT_OF_MEMORY, is_ended
from tests.sim.checks import must
from tests.sim.whole import scenes
from tests.sim.whole.caches import Cache
from tests.sim.whole.callers import FIRST_PORT, Caller, Request, Wire
from tests.sim.whole.history import LIMIT, LOCK_MS, Op
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer

NOT_DONE = (
    "NOTLEADER", "CLUSTERDOWN", "LOADING", "TRYAGAIN", "MISCONF", "EXECABORT", "MOVED", "UNBLOCKED",
    "MASTERDOWN",
    "READONLY",
)  # fmt: skip
NOT_YET = (
    "needs feature level",
    "unknown command 'MARK'",
    "unknown command 'mARK'",
    "Unknown Redis command called",
)
"""Errors that MARK may get during an upgrade (`tests.support.versions`)."""
SETTLED_MS = 500.0
"""Time after a storm from which a leader must answer every request. A follower may have to catch up first."""
KEY_OPS = 40
"""Maximum operations on a key. Then a new key replaces it, because the check of a long history takes time."""
KEY_OPEN = 5
CACHE = 3
"""Database from which keys are evicted."""
CACHED_KEYS = 8
"""Number of keys that clients use there at a time. Half of them fit."""

KINDS = {
    b"register": (
        "set",
        "get",
        "get",
        "setnx",
        "getset",
        "getdel",
        "append",
        "append",
        "del",
        "append and get",
    ),
    b"counter": ("incr", "incr", "get"),
    b"list": ("push", "push", "pop", "list"),
    b"set": ("add", "add", "take", "members"),
    b"lock": ("lock", "holder", "holder"),
    b"field": ("lock field", "field", "field"),
    b"cached": ("set", "set", "get", "append"),
}
CONDITIONAL = {
    b"register": ("set if equal", "delete if equal"),
    b"cached": ("set if equal", "delete if equal"),
    b"counter": ("incr to limit",),
}
"""Operations that write only under a condition. They replace some of the others in `comparing_values`."""


SCRIPT = b"return redis.call(unpack(ARGV))"


def _in_script(command: list[bytes]) -> list[bytes]:
    """Return a script that calls the command."""
    if command[0] in (b"MULTI", b"EXEC", b"WATCH"):
        return command
    return [b"EVAL", SCRIPT, b"0", *command]


class Client(Caller):
    def __init__(self, cluster: Cluster, number: int) -> None:
        super().__init__(cluster, f"client {number}")
        self.number = number
        self._values = 0
        self._refusals = NOT_YET + scenes.REFUSALS * cluster.has_scenes
        self._watched: list[tuple[bytes, Any]] = []
        """The key that this connection watches, if any, and its value after WATCH."""
        self.cache = Cache(self)
        self._next: Computer | None = None
        """Where the node has told this client to go (MOVING), if it has."""

    def connect(self, computer: Computer) -> None:
        super().connect(computer)
        if self.computer is not None and self.cluster.caching:
            mode = [b"BCAST"] if self.cache.broadcast else []
            greeting = [
                [b"HELLO", b"3"],
                [b"CLIENT", b"TRACKING", b"ON", *mode],
                [b"CLIENT", b"MAINT_NOTIFICATIONS", b"ON"],
            ]
            self.send([Request(greeting, None)])

    def send(self, requests: list[Request]) -> None:
        if self.cluster.evicting:
            requests = [each for request in requests for each in (_select(request), request)]
        self.cache.note(requests)
        super().send(requests)

    def told(self, transport: Wire, data: bytes) -> None:
        super().told(transport, data)
        if transport.protocol.output_bytes > connection.OUT_SLICE:  # more slices of this output follow
            self.cluster.world.after(0, self.cache.check)
        else:
            self.cache.check()

    def pushed(self, message: list[Any]) -> None:
        if message[0] != b"MOVING":
            self.cache.drop(message[1])
            return
        place = (int(message[3].rpartition(b":")[2]) - FIRST_PORT) % 100  # a node that moves adds 100
        self._next = self.cluster.computers[self.cluster.names[place]]
        leaders = {name for name, _ in self.cluster.checks.leaders.values()}
        must(self._next.name in leaders, f"{self.name} is sent to {self._next.name}, which never led")

    def forget(self) -> None:
        super().forget()
        self._watched = []
        self._next = None
        self.cache.drop(None)

    # -- requests

    def go_on(self) -> None:
        """Send a request unless the client waits for a reply."""
        cluster = self.cluster
        chance = self.cluster.chance
        if self.stopped:
            return
        cluster.world.after(chance.expovariate(1 / (cluster.client_every * len(cluster.clients))), self.go_on)
        if self.waiting:
            return
        if self._next is not None:
            successor = self._next
            self.hang_up()
            self.connect(successor)
            cluster.moved += 1
        elif self.computer is None or chance.random() < 0.05:
            self.hang_up()
            leaders = cluster.leaders()
            computer = chance.choice(leaders) if leaders and chance.random() < 0.6 else None
            self.connect(computer or cluster.computers[chance.choice(cluster.names)])
        if self.computer is not None and self._watched:
            self.send([self._swap()])
        elif self.computer is not None:
            self.send([self._request() for _ in range(chance.choice((1, 1, 1, 2, 5)))])

    def _swap(self) -> Request:
        """Return a transaction that writes only if the watched key has not changed."""
        self._values += 1
        (key, expected), value = self._watched[0], b"%d:%d." % (self.number, self._values)
        op = Op("swap", key, value, self.cluster.world.now, expected=expected)
        return Request([[b"MULTI"], [b"SET", key, value], [b"EXEC"]], self.cluster.checks.history.began(op))

    def _request(self) -> Request:
        chance = self.cluster.chance
        history = self.cluster.checks.history
        kind = chance.choice((b"register", b"register", b"counter", b"list", b"set", b"lock"))
        if kind == b"lock" and self.cluster.using_fields:
            kind = b"field"
        if self.cluster.evicting and chance.random() < 0.3:
            kind = b"cached"
        stem = b"%b %d" % (kind, chance.randrange(CACHED_KEYS if kind == b"cached" else 2))
        key = b"%b.%d" % (stem, self.cluster.checks.epochs.setdefault(stem, 0))
        if history.size_of(key) >= KEY_OPS or history.open_of(key) >= KEY_OPEN:
            self.cluster.checks.epochs[stem] += 1
        self._values += 1
        value = b"%d:%d." % (self.number, self._values)
        marks = self.cluster.upgrading and kind == b"register" and chance.random() < 0.3
        what = "append" if marks else chance.choice(KINDS[kind])
        expected = None
        if self.cluster.comparing_values and not marks and kind in CONDITIONAL and chance.random() < 0.4:
            what = chance.choice(CONDITIONAL[kind])
            expected = history.last_value(key)
        op = history.began(Op(what, key, value, self.cluster.world.now, expected=expected))
        commands = [[b"MARK", key, value]] if marks else COMMANDS[op.kind](key, value)
        if expected is not None and what != "incr to limit":
            commands = [[*commands[0], b"IFEQ", expected]]
        if self.cluster.watching and what == "pop":
            commands = [[b"BLPOP", key, chance.choice((b"0.01", b"0.1"))]]
        elif self.cluster.watching and what == "get" and kind == b"register":
            commands = [[b"WATCH", key], *commands]
        if self.cluster.scripted and chance.random() < 0.5:
            commands = [_in_script(command) for command in commands]
        self.cluster.exceptions.mark_some(commands)
        return Request(commands, op)

    # -- replies

    def take(self, request: Request) -> None:
        op = request.op
        reply = request.replies[-1]
        if self.cluster.trace:
            shown = f"-{reply}" if isinstance(reply, Error) else repr(reply)
            self.cluster.tell(f"{self.name} ← {op.kind if op else ''} {shown}")
        if op is None:
            self._take_setup(request)
            return
        history = self.cluster.checks.history
        if request.commands[0][0] == b"MULTI":
            has_begun = not isinstance(request.replies[0], Error)
            has_run = any(not isinstance(each, Error) for each in request.replies[1:])
            must(has_begun or not has_run, f"{self.name} runs commands outside their transaction")
            self._watched = []
            if reply is None and self.cluster.watching:  # a watched key has changed
                history.did_not_happen(op)
                return
        if request.commands[0][0] == b"WATCH" and not any(
            isinstance(each, Error) for each in request.replies
        ):
            self._watched = [(op.key, reply)]
        if op.kind == "append and get" and isinstance(reply, list) and str(reply[0]).startswith("MISCONF"):
            # The disk became full between EXEC and the run of its scripts.
            op.kind = "get"
            reply = reply[1]
        if op.kind == "append and get" and isinstance(reply, list):
            is_aborted = is_ended(reply[1]) or OUT_OF_MEMORY in str(reply[1])
            must(not is_aborted, f"a transaction has written, although its read was aborted: {reply}")
        is_timeout = request.commands[0][0].upper() == b"BLPOP" and reply is None
        if is_timeout and self._transport is not None and self._transport.may_be_unblocked:
            # CLIENT UNBLOCK also ends a BLPOP that waits for a leader, and so has never seen the list.
            history.did_not_happen(op)
            return
        if op.kind == "pop" and isinstance(reply, list):
            reply = reply[1]  # BLPOP names the key, too
        if op.kind == "lock field" and not isinstance(reply, Error):
            reply = b"OK" if reply else None
        self.cache.replied(request, reply)
        if not isinstance(reply, Error):
            op.ended = self.cluster.world.now
            op.reply = reply
            self.cluster.checks.served(self.computer, op.began)
        elif str(reply).startswith(NOT_DONE) or any(text in str(reply) for text in self._refusals):
            history.did_not_happen(op)
        elif not str(reply).startswith("UNKNOWN"):
            must(
                self.cluster.exceptions.explains(request.commands[-1], str(reply)),
                f"{self.name} is told {reply}",
            )
            history.did_not_happen(op)

    def _take_setup(self, request: Request) -> None:
        """Leave a connection that lacks its database or its tracking. Its open requests stay unknown."""
        is_refused = any(str(each).startswith(("BUSY", "LIMITED")) for each in request.replies)
        if is_refused and self.cluster.has_scenes:
            self.hang_up()
        else:
            must(not isinstance(request.replies[-1], Error), f"{self.name} is told {request.replies[-1]}")

    def gave_up(self, computer: Computer, asked_at: float) -> None:
        settled = asked_at > self.cluster.calm_from + SETTLED_MS and computer.leads
        must(not settled, f"{self.name} gets no reply in good times")

    # -- final checks

    def ask_at_last(self, computer: Computer, commands: list[list[bytes]]) -> Request:
        self.connect(computer)
        request = Request(commands, None)
        self.send([request])
        return request

    def read_all(self, computer: Computer, keys: list[bytes]) -> Client:
        """Read every key once, to check that all acknowledged writes are there."""
        self.hang_up()
        self.connect(computer)
        self.read(keys)
        return self

    def read(self, keys: list[bytes]) -> None:
        history = self.cluster.checks.history
        requests = []
        for key in keys:
            kind = READS.get(key.split()[0], "get")
            op = history.began(Op(kind, key, b"", self.cluster.world.now))
            requests.append(Request(COMMANDS[kind](key, b""), op))
        if requests:
            self.send(requests)


def _select(request: Request) -> Request:
    """Return the request that selects the database for another one."""
    is_cached = request.op is not None and request.op.key.startswith(b"cached")
    return Request([[b"SELECT", b"%d" % (CACHE if is_cached else 0)]], None)


READS = {b"list": "list", b"lock": "holder", b"field": "field", b"set": "members"}
"""Operations that read a key, by the first word of the key; `get` for all others."""


COMMANDS = {
    "set": lambda key, value: [[b"SET", key, value]],
    "get": lambda key, value: [[b"GET", key]],
    "setnx": lambda key, value: [[b"SET", key, value, b"NX"]],
    "getset": lambda key, value: [[b"GETSET", key, value]],
    "getdel": lambda key, value: [[b"GETDEL", key]],
    "append": lambda key, value: [[b"APPEND", key, value]],
    "append and get": lambda key, value: [
        [b"MULTI"],
        [b"APPEND", key, value],
        [b"GET", key],
        [b"EXEC"],
    ],
    "del": lambda key, value: [[b"DEL", key]],
    "set if equal": lambda key, value: [[b"SET", key, value]],
    "delete if equal": lambda key, value: [[b"DELEX", key]],
    "incr": lambda key, value: [[b"INCR", key]],
    "incr to limit": lambda key, value: [[b"INCREX", key, b"UBOUND", b"%d" % LIMIT]],
    "push": lambda key, value: [[b"RPUSH", key, value]],
    "pop": lambda key, value: [[b"LPOP", key]],
    "add": lambda key, value: [[b"SADD", key, value]],
    "take": lambda key, value: [[b"SPOP", key]],
    "members": lambda key, value: [[b"SMEMBERS", key]],
    "list": lambda key, value: [[b"LRANGE", key, b"0", b"-1"]],
    "lock": lambda key, value: [[b"SET", key, value, b"NX", b"PX", b"%d" % LOCK_MS]],
    "holder": lambda key, value: [[b"GET", key]],
    "lock field": lambda key, value: [
        [b"HSETEX", key, b"FNX", b"PX", b"%d" % LOCK_MS, b"FIELDS", b"1", b"holder", value]
    ],
    "field": lambda key, value: [[b"HGET", key, b"holder"]],
}
