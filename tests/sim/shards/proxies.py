"""A real proxy in front of the shards, with applications that know nothing of slots and never repeat.

Each application has keys of its own in all slots, so it knows the only reply that each request may get if the
requests of a slot take effect once and in order. It also takes part in the history of the other clients. No
request may get UNKNOWN or a redirect, and no connection may close. A scanner must see every lasting key.
A subscriber may be closed, because a shard may lose all its nodes. Otherwise it must get each message once.
The client of a new user may be closed if a shard still lacks the user after `USERS_SPREAD_S`.

The applications connect before the cluster has shards.
"""

import asyncio
from collections.abc import Callable, Collection
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, Final

import hiredis

from ironkv.proxy.client.client import ProxyClient
from ironkv.proxy.cluster.link import NodeAddress
from ironkv.proxy.core import TICK_S, ProxyCore, ProxyOptions
from ironkv.request_rules.retry_limit import NOT_REPEATED
from ironkv.server.connection import Connection
from ironkv.state.commands.keys.scan import slot_of_cursor
from ironkv.state.slots import slot_of
from ironkv.system.failures import FailureLog
from tests.sim import proxy_waits
from tests.sim.checks import must
from tests.sim.shards.access import PASSWORD
from tests.sim.shards.clients import FORMS, SLOTS_IN_USE, tag_of
from tests.sim.shards.machine import HOST, Machine, Task, Wait
from tests.sim.whole.callers import encode
from tests.sim.whole.history import Op
from tests.support.sockets import End, joined
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.shards.cluster import Cluster, Shard

APPLICATIONS: Final = 3
NEW_USERS: Final = 4
LASTING_KEYS: Final = 6
"""Keys in each slot that exist throughout. The scanner changes them, so that a move reorders them."""
NOT_DONE: Final = ("OOM ", "MISCONF ", str(NOT_REPEATED))
"""The only errors that an application may see, also within EXECABORT."""
FORGERY: Final = b"redis.call('incr', KEYS[1]) return redis.error_reply('MOVED 1 10.0.0.1:7011')"
ANNOUNCE: Final = b"redis.call('publish', 'news', ARGV[1]) return redis.call('incr', KEYS[1])"
TIMEOUT_S: Final = 30.0
"""The failover timeout, which no fault outlasts."""


class Proxies:
    """The proxy of a run, and its network."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.world = cluster.world
        self.chance = chance = cluster.knobs.chance("proxy")
        self._wave_chance = cluster.knobs.chance("lost wave")
        seeds = tuple(NodeAddress(HOST, machine.port) for machine in cluster.shards[0].machines)
        self.failures = FailureLog(self.now)
        self.proxy = ProxyCore(ProxyOptions(seeds, TIMEOUT_S, is_ordered=chance.random() < 0.2), self)
        self._ends: list[tuple[Machine, End]] = []
        self._idle: list[Application] = []
        self.busy = 0
        """Number of applications that wait for replies."""
        self.subscriber: Subscriber | None = None
        """The subscriber, while it is connected."""
        self._has_begun = False
        self.is_stopped = False

    def start(self) -> None:
        """Start the proxy, and let the applications work while the shards are founded."""
        self.proxy.start()
        for number in range(APPLICATIONS):
            self._spawn(self._first_turns_of(Application(self, number)))

    def _first_turns_of(self, application: Application) -> Task[None]:
        while not self._has_begun:
            yield from application.pipeline()
            yield self.chance.expovariate(1 / 60)
        self._idle.append(application)

    def begin(self) -> Task[None]:
        """Connect the scanner and the subscriber, because the storm is about to begin."""
        self._has_begun = True
        scanner = Application(self, APPLICATIONS)
        keys = [f"{tag_of(slot)}lasting{n}".encode() for slot in SLOTS_IN_USE for n in range(LASTING_KEYS)]
        replies = yield scanner.ask(*([b"SET", key, b"v"] for key in keys))
        must({*replies} == {b"OK"}, f"the first writes through the proxy get {replies}")
        self._spawn(scanner.scan(keys))
        if "proxy.client.link_setup.USERS_SPREAD_S" in self.cluster.knobs.constants:
            self._spawn(self._log_in_new_users(keys[::LASTING_KEYS]))
        self.subscribe()

    def _log_in_new_users(self, keys: list[bytes]) -> Task[None]:
        """Create users while the other shards get their news late, and use each one at once."""
        cluster = self.cluster
        chance = cluster.knobs.chance("new users")
        first = cluster.shards[0]
        for number in range(NEW_USERS):
            yield chance.expovariate(1 / 400)
            if not cluster.clients.is_active:
                return
            name = b"reader%d" % number
            late_until = self.world.now + chance.choice((100.0, 300.0, 600.0))
            cluster.slow_until[first] = max(cluster.slow_until.get(first, 0.0), late_until)
            rules = (b"on", b">" + PASSWORD, b"~*", b"+get")
            cluster.operator.beside(cluster.operator.order(first, "ACL", "SETUSER", name, *rules))
            # The reply would wait for the other shards, or for `SPREAD_MS`.
            while self.world.now < late_until and not _has_user(first, name):
                yield 5.0
            if _has_user(first, name):
                yield from NewUser(self, name).use(keys)

    def subscribe(self) -> None:
        if self.cluster.clients.is_active and self.subscriber is None:
            self.subscriber = Subscriber(self)

    def meet_step(self) -> None:
        """Let applications send requests, because a move has just taken a step."""
        chance = self.chance
        while self._idle and self.cluster.clients.is_active and chance.random() < 0.7:
            self._spawn(self._turn_of(self._idle.pop(0)))

    def _turn_of(self, application: Application) -> Task[None]:
        yield self.chance.choice((0, 1, 5)) * self._delay()
        turns = [application.pipeline] * 3 + [application.transaction, application.shared, application.swap]
        yield from self.chance.choice(turns)()
        self._idle.append(application)

    def _spawn(self, task: Task[None]) -> None:
        def counted() -> Task[None]:
            yield from task
            self.busy -= 1

        self.busy += 1
        self.cluster.spawn(counted())

    def end(self) -> Task[None]:
        """Check the final values and the messages, and stop the proxy."""
        proxy_waits.check_at_last(self.proxy)
        must(len(self._idle) == APPLICATIONS, "an application still waits")
        for application in self._idle:
            yield from application.read_all()
        if self.subscriber is not None:
            yield from self.subscriber.wait_for_all()
        self.cluster.counts["groups resumed"] += self.proxy.statistics.outcome_queries
        self.cluster.counts["requests refused by the proxy"] += self.proxy.statistics.refused_requests
        self.is_stopped = True
        self.proxy.stop()

    def connect_client(self, protocol: asyncio.Protocol) -> End:
        """Connect an application to the proxy, and return the application's end."""
        mine = End(protocol, self.post)
        theirs: Any = End(ProxyClient(self.proxy).socket, self.post)
        joined(mine, theirs)
        theirs.protocol.connection_made(theirs)
        return mine

    # -- the proxy's network

    def now(self) -> float:
        return self.world.now / 1000

    def call_later(self, delay_s: float, work: Callable[[], None]) -> None:
        self.world.after(1000 * delay_s, work)

    def _delay(self) -> float:
        return self.chance.expovariate(1 / self.cluster.delay_ms)

    def post(self, work: Callable[[], None]) -> None:
        self.world.after(self._delay(), work)

    def connect(self, address: NodeAddress, protocol: asyncio.Protocol) -> None:
        self.post(partial(self._connect, self.cluster.by_port[address.port], protocol))

    def _connect(self, machine: Machine, protocol: asyncio.Protocol) -> None:
        if machine.process is None:
            protocol.connection_lost(OSError("Connection refused"))
            return
        life = machine.life

        def to_node(work: Callable[[], None]) -> None:
            if machine.life == life:
                machine.later(self._delay(), work)

        mine: Any = End(protocol, self.post)
        theirs: Any = End(Connection(machine.process.server), to_node)
        joined(mine, theirs)
        self._ends = [(each, end) for each, end in self._ends if end.is_open] + [(machine, mine)]
        machine.do(lambda: theirs.protocol.connection_made(theirs))
        protocol.connection_made(mine)

    # -- its faults

    def lose(self, machine: Machine) -> None:
        """End the connections of a process that is gone. After a power cut, the proxy notices that late."""
        delay_ms = self.chance.choice((0.0, 0.0, 300.0))
        for each, end in self._ends:
            if each is machine:
                end.lose_unread()
                self.world.after(delay_ms, end.peer.vanish)

    def hold_replies(self, machine: Machine) -> None:
        """Hold back what a node sends, while slots may move. Then break some of these connections."""

        def release(end: End) -> None:
            if self.chance.random() < 0.6:
                end.reset(TimeoutError())
            end.is_cut = False
            end.wake()

        delay_ms = self.chance.choice((20.0, 150.0, 400.0))
        for each, end in self._ends:
            if each is machine:
                end.is_cut = True
                self.world.after(delay_ms, partial(release, end))

    def lose_wave(self, source: Machine, slots: Collection[int]) -> None:
        """Sometimes let a wave write at the source of a move, and break its link once the slots have moved.

        The proxy then has an open request group at one shard, and a map that gives its keys to another.
        """
        slot = next((each for each in SLOTS_IN_USE if each in slots), None)
        if slot is None or not self._idle or self._wave_chance.random() < 0.6:
            return
        held = [end for machine, end in self._ends if machine is source]
        for end in held:
            end.is_cut = True

        def write(application: Application) -> Task[None]:
            yield from application.increment_all()
            self._idle.append(application)

        def break_links() -> Task[None]:
            shards = self.proxy.shards
            owner = shards.table.owners[slot]
            until = self.world.now + 1_000
            while shards.table.owners[slot] is owner and self.world.now < until:
                yield 10.0
            self.cluster.counts["waves lost"] += shards.table.owners[slot] is not owner
            for end in held:
                end.reset(TimeoutError())

        self._spawn(write(self._idle.pop(0)))
        self._spawn(break_links())


def _has_user(shard: Shard, name: bytes) -> bool:
    process = shard.leader().process
    return process is not None and name in process.keyspace.tables.users


def _is_refused(reply: Any) -> bool:
    """Return whether a reply says that its request has not happened. Any other error is a violation."""
    if not isinstance(reply, Error):
        return False
    text = str(reply).removeprefix("EXECABORT Transaction discarded because of: ")
    must(text.startswith(NOT_DONE) or "previous errors" in text, f"a client of the proxy gets {reply}")
    return True


class Application(asyncio.Protocol):
    """A plain client of the proxy."""

    def __init__(self, proxies: Proxies, number: int) -> None:
        self._proxies = proxies
        self._cluster = proxies.cluster
        self._chance = proxies.chance
        self._name = f"application {number}"
        self._counters = {f"{tag_of(slot)}counter{number}".encode(): 0 for slot in SLOTS_IN_USE}
        self._values: dict[bytes, set[bytes | None]] = {
            f"{tag_of(slot)}value{number}".encode(): {None} for slot in SLOTS_IN_USE
        }
        """Possible values of the keys of MSET. One that was refused may have set some of its keys."""
        self._numbers = count(number << 20)
        self._reader = hiredis.Reader(replyError=Error)
        self._replies: list[Any] = []
        self._wanted = 0
        self._done: Callable[[list[Any]], None] | None = None
        self._end = proxies.connect_client(self)

    def ask(self, *commands: list[bytes]) -> Wait:
        def begin(done: Callable[[list[Any]], None]) -> None:
            self._cluster.tell(f"{self._name} sends {commands}" if self._cluster.trace else "")
            self._cluster.counts["requests through the proxy"] += len(commands)
            self._replies = []
            self._wanted = len(commands)
            self._done = done
            self._end.write(b"".join(map(encode, commands)))

        return begin

    def data_received(self, data: bytes) -> None:
        self._cluster.tell(f"{self._name} gets {data[:300]!r}" if self._cluster.trace else "")
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not False:
            self._replies.append(reply)
        must(len(self._replies) <= self._wanted, f"{self._name} gets too many replies")
        if len(self._replies) == self._wanted and self._done is not None:
            self._cluster.world.after(0, partial(self._done, self._replies))
            self._done = None

    def connection_lost(self, exc: Exception | None) -> None:
        must(self._proxies.is_stopped, f"the proxy closes {self._name}")

    # -- requests on its own keys

    def _draw(self) -> list[bytes]:
        chance = self._chance
        counter = chance.choice([*self._counters])
        keys = chance.sample([*self._values], chance.choice((1, 2, 4)))
        value = b"%d" % next(self._numbers)
        return chance.choice(
            (
                [b"INCR", counter],
                [b"INCR", counter],
                [b"GET", counter],
                [b"EVAL", FORGERY, b"1", counter],
                [b"EVAL", ANNOUNCE, b"1", counter, value],
                [b"PUBLISH", b"news", value],
                [b"MSET", *(word for key in keys for word in (key, value))],
                [b"MGET", *keys],
            )
        )

    def _judge(self, request: list[bytes], reply: Any) -> None:
        """Check a reply against the requests of this application so far."""
        name = request[0]
        what = f"{self._name} gets {reply!r} for {request}"
        if name == b"EVAL" and str(reply).startswith("MOVED 1 "):
            self._counters[request[3]] += 1
        elif _is_refused(reply):
            for key in request[1::2] if name == b"MSET" else ():
                self._values[key].add(request[2])
        elif name == b"PUBLISH":
            pass
        elif name == b"EVAL":
            self._judge([b"INCR", request[3]], reply)
        elif name == b"MSET":
            self._values.update({key: {request[2]} for key in request[1::2]})
        elif name == b"MGET":
            for key, value in zip(request[1:], reply, strict=True):
                must(value in self._values[key], f"{what}, and not one of {self._values[key]}")
        else:
            self._counters[request[1]] += name == b"INCR"
            must(int(reply or 0) == self._counters[request[1]], f"{what}, not {self._counters[request[1]]}")

    def pipeline(self) -> Task[None]:
        requests = [self._draw() for _ in range(self._chance.choice((1, 3, 10)))]
        subscriber = self._proxies.subscriber
        is_subscribed = subscriber is not None and subscriber.is_confirmed
        replies = yield self.ask(*requests)
        for request, reply in zip(requests, replies, strict=True):
            self._judge(request, reply)
            publishes = request[1] in (b"news", ANNOUNCE) and not isinstance(reply, Error)
            if publishes and subscriber is not None and is_subscribed:
                subscriber.expected.add(request[-1])

    def increment_all(self) -> Task[None]:
        """Increment the counter of each slot in one pipeline."""
        requests = [[b"INCR", key] for key in self._counters]
        replies = yield self.ask(*requests)
        for request, reply in zip(requests, replies, strict=True):
            self._judge(request, reply)

    def transaction(self) -> Task[None]:
        """Increment a counter twice, in one pipeline or slowly enough for the slot to move in between."""
        chance = self._chance
        key = chance.choice([*self._counters])
        is_watched = chance.random() < 0.3
        requests = [*[[b"WATCH", key]] * is_watched, [b"MULTI"], [b"INCR", key], [b"INCR", key], [b"EXEC"]]
        replies = []
        for part in [requests] if chance.random() < 0.4 else [[each] for each in requests]:
            replies += yield self.ask(*part)
            yield chance.choice((0.0, 5.0, 60.0))
        for reply in replies[:-1]:
            must(
                reply in (b"OK", b"QUEUED") or _is_refused(reply), f"{self._name} gets {replies} after MULTI"
            )
        must(replies[-1] is not None or is_watched, f"EXEC of {self._name} is null without a watch")
        if replies[-1] is not None and not _is_refused(replies[-1]):
            for reply in replies[-1]:
                self._judge([b"INCR", key], reply)

    def read_all(self) -> Task[None]:
        requests = [[b"MGET", *self._values], *([b"GET", key] for key in self._counters)]
        replies = yield self.ask(*requests)
        for request, reply in zip(requests, replies, strict=True):
            self._judge(request, reply)

    # -- requests on the keys of all clients

    def shared(self) -> Task[None]:
        """Do operations of the history in one pipeline."""
        clients = self._cluster.clients
        operations = []
        requests: list[list[bytes]] = []
        for key, (_, type_name) in self._chance.sample([*clients.keys.items()], self._chance.choice((1, 3))):
            form = self._chance.choice([each for each in FORMS[type_name] if each.kind != "swap"])
            op = Op(form.kind, key.encode(), b"", self._cluster.world.now)
            commands = clients.commands_of(op, form)
            requests += [[b"MULTI"], *commands, [b"EXEC"]] if len(commands) > 1 else commands
            operations.append((op, form, len(requests) - 1, len(commands) > 1))
        all_replies = yield self.ask(*requests)
        for op, form, position, is_transaction in operations:
            replies = all_replies[position] if is_transaction else [all_replies[position]]
            if _is_refused(replies) or any(map(_is_refused, replies)):
                clients.history.did_not_happen(op)
            else:
                op.reply = form.reply(replies)
                op.ended = self._cluster.world.now

    def swap(self) -> Task[None]:
        """Set a string of the history under a watch, slowly enough for its slot to move in between."""
        clients = self._cluster.clients
        keys = [key.encode() for key, (_, type_name) in clients.keys.items() if type_name == "string"]
        if not keys:
            return
        key = self._chance.choice(keys)
        watched, found = yield self.ask([b"WATCH", key], [b"GET", key])
        if _is_refused(watched) or _is_refused(found):
            yield self.ask([b"UNWATCH"])
            return
        yield self._chance.choice((0.0, 20.0, 200.0))
        form = next(each for each in FORMS["string"] if each.kind == "swap")
        op = Op(form.kind, key, b"", self._cluster.world.now)
        op.expected = found
        *_, replies = yield self.ask([b"MULTI"], *clients.commands_of(op, form), [b"EXEC"])
        if replies is None or _is_refused(replies) or any(map(_is_refused, replies)):
            clients.history.did_not_happen(op)
        else:
            op.reply = form.reply(replies)
            op.ended = self._cluster.world.now

    def scan(self, lasting: list[bytes]) -> Task[None]:
        """Scan and list all keys again and again while the storm lasts."""
        chance = self._chance
        while self._cluster.clients.is_active:
            found: set[bytes] = set()
            cursor = None
            while cursor != b"0":
                scan = [b"SCAN", cursor or b"0", b"COUNT", b"%d" % chance.choice((3, 10, 30))]
                near = [key for key in lasting if slot_of(key) == slot_of_cursor(scan[1])]
                _, reply = yield self.ask([b"SET", chance.choice(near or lasting), b"w"], scan)
                if not _is_refused(reply):
                    cursor = reply[0]
                    found.update(reply[1])
                yield chance.choice((0.0, 10.0))
            must(found >= {*lasting}, f"SCAN through the proxy misses {sorted({*lasting} - found)}")
            self._cluster.counts["scans"] += 1
            [keys] = yield self.ask([b"KEYS", b"*lasting[0-9]"])
            must(_is_refused(keys) or sorted(keys) == sorted(lasting), f"KEYS through the proxy is {keys}")


class NewUser(asyncio.Protocol):
    """The connection of a user who may only read, and whom some shards may not know yet."""

    def __init__(self, proxies: Proxies, name: bytes) -> None:
        self._cluster = proxies.cluster
        self._name = name
        self._reader = hiredis.Reader(replyError=Error)
        self._replies: list[Any] = []
        self._closed_at_ms: float | None = None
        self._end = proxies.connect_client(self)

    def data_received(self, data: bytes) -> None:
        self._cluster.tell(f"{self._name!r} gets {data!r}")
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not False:
            self._replies.append(reply)

    def connection_lost(self, exc: Exception | None) -> None:
        self._closed_at_ms = self._cluster.world.now

    def _ask(self, *request: bytes) -> Task[Any]:
        """Return the reply to a request, or None if the proxy has closed the connection."""
        self._end.write(encode([*request]))
        while not self._replies and self._closed_at_ms is None:
            yield 5.0
        return self._replies.pop(0) if self._replies else None

    def use(self, keys: list[bytes]) -> Task[None]:
        """Log in, and read and write keys that exist. A shard must never run these as the default user."""
        cluster = self._cluster
        began_ms = cluster.world.now
        if (yield from self._ask(b"AUTH", self._name, PASSWORD)) == b"OK":
            for key in keys:
                value = yield from self._ask(b"GET", key)
                refusal = yield from self._ask(b"DEL", key)
                if self._closed_at_ms is not None:
                    break
                must(value in (b"v", b"w") or _is_refused(value), f"{self._name!r} reads {value!r}")
                must(str(refusal).startswith("NOPERM") or _is_refused(refusal), f"its DEL gets {refusal!r}")
        if self._closed_at_ms is None:
            cluster.counts["new users served"] += 1
            self._end.close()
            return
        cluster.counts["new users closed"] += 1
        # The proxy's clock advances with its ticks, so its wait may seem shorter by one of them.
        waited_s = (self._closed_at_ms - began_ms) / 1000 + TICK_S
        patience_s = float(cluster.knobs.constants["proxy.client.link_setup.USERS_SPREAD_S"])
        must(waited_s >= patience_s, f"the proxy closes {self._name!r} after only {waited_s:.3f} s")


class Subscriber(asyncio.Protocol):
    """One connection of a subscriber of the proxy."""

    def __init__(self, proxies: Proxies) -> None:
        self._proxies = proxies
        self._reader = hiredis.Reader(replyError=Error)
        self.is_confirmed = False
        self.expected: set[bytes] = set()
        """Acknowledged messages that were sent after the confirmation."""
        self._received: set[bytes] = set()
        proxies.connect_client(self).write(encode([b"SUBSCRIBE", b"news"]))

    def data_received(self, data: bytes) -> None:
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not False:
            self._proxies.cluster.tell(f"the subscriber gets {reply}")
            if _is_refused(reply):
                continue
            if reply[0] == b"subscribe":
                self.is_confirmed = True
                continue
            must(self.is_confirmed, "a message overtakes the confirmation")
            must(reply[2] not in self._received, f"the subscriber gets {reply[2]} twice")
            self._received.add(reply[2])
            self._proxies.cluster.counts["messages"] += 1

    def connection_lost(self, exc: Exception | None) -> None:
        proxies = self._proxies
        proxies.subscriber = None
        if not proxies.is_stopped:
            proxies.cluster.counts["subscribers closed"] += 1
            proxies.world.after(50, proxies.subscribe)

    def wait_for_all(self) -> Task[None]:
        """Wait until each expected message has arrived, or the proxy has closed the connection."""
        world = self._proxies.world
        until = world.now + 1000 * (TIMEOUT_S + 1)
        while self._proxies.subscriber is self and (missing := self.expected - self._received):
            must(world.now < until, f"the subscriber misses {sorted(missing)}, and is not closed")
            yield 20.0
