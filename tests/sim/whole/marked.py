"""Marked requests: they crash or stall whichever node runs them (`tests.support.marks`).

Each is sent on a connection of its own: to the leader, to a follower or to the proxy. Its client may wait for
the replies, close its sending side, or leave. These are the checks (`request_rules.retry_limit`):

    - A marked request hits at most two leaders, apart from those that hand over.
    - A read gets no further attempt once its sender knows that the client has ended its input.
    - What was refused has not happened, and what was acknowledged has happened once.
"""

import asyncio
from collections.abc import Callable, Set
from functools import partial
from typing import TYPE_CHECKING, Any

import hiredis

from ironkv.proxy.client.client import ProxyClient
from ironkv.server.client import Client
from tests.sim.checks import must
from tests.sim.whole.callers import encode
from tests.sim.whole.computer import Computer, Crash, Process
from tests.sim.whole.refusals import check_refusal_of_node, is_refusal
from tests.support.marks import MARK, watch_marks
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.proxies import Proxies

CONSTANTS = {"replication.peers.probes.LEADER_LIMIT_S": 0.2}
"""With the real patience for a busy leader, a storm would be too short for three stalls."""
STALL_MS = 1_200.0
UNTIL_MS = 3_500.0
"""Time after which no marked request begins, because a third leader could no longer be hit."""
PUSH_SCRIPT = b"return redis.call('RPUSH', KEYS[1], ARGV[1])"


class MarkedRequests:
    """The marked requests of a run, mostly one at a time."""

    def __init__(self, cluster: Cluster, proxies: Proxies) -> None:
        self.cluster = cluster
        self.proxies = proxies
        self.chance = cluster.knobs.chance("marked requests")
        self._requests: dict[bytes, MarkedRequest] = {}
        self._latest: MarkedRequest | None = None

    def watch(self, computer: Computer, process: Process) -> None:
        watch_marks(process, partial(self._hit, computer))

    def go_on(self) -> None:
        world = self.cluster.world
        if world.now > UNTIL_MS:
            return
        world.after(self.chance.expovariate(1 / 100), self.go_on)
        if self.cluster.leaders() and (
            self._latest is None or self._latest.is_over or self.chance.random() < 0.2
        ):
            mark = b"%b%d" % (MARK.encode(), len(self._requests))
            self._latest = self._requests[mark] = MarkedRequest(self, mark)

    def _hit(self, computer: Computer, mark: bytes, client: Client, release: Callable[[], bool]) -> bool:
        cluster = self.cluster
        request = self._requests[mark]
        if not cluster.stormy:
            return False
        cluster.tell(f"{mark.decode()} hits {computer.name}")
        request.note_hit(computer)
        if request.crashes:
            raise Crash
        computer.pause()
        computer.do(partial(request.end_stall, computer, release))
        life = computer.life
        cluster.world.after(STALL_MS, lambda: computer.resume() if computer.life == life else None)
        return True

    def drain(self, members: Set[str]) -> None:
        """Let the failover timeout pass for requests at nodes that were removed, and can reach no leader.

        The timeout of a request in a pipeline begins when the node has answered the request in front of it.
        So time passes for as long as each timeout brings a reply.
        """
        world = self.cluster.world
        for request in self._requests.values():
            node = request.node
            if node is None or node.process is None or node.name in members:
                continue
            timeout_ms = node.process.settings.server.failover_timeout_ms / node.rate
            answered = -1
            while not request.is_over and len(request.replies) > answered:
                answered = len(request.replies)
                world.run_until(world.now + timeout_ms + 1000)

    def check(self, values_of: Callable[[bytes], list[bytes]]) -> None:
        """Judge all requests, given a function that returns the final contents of a list in database 0."""
        for request in self._requests.values():
            request.check(values_of(request.key))

    @property
    def refused(self) -> int:
        """Number of requests that were not sent to a third leader."""
        return sum(any(map(is_refusal, each.replies)) for each in self._requests.values())


class MarkedRequest(asyncio.Protocol):
    """A marked request with its connection. It may share a pipeline with writes that are not marked."""

    def __init__(self, marked: MarkedRequests, mark: bytes) -> None:
        self._cluster = cluster = marked.cluster
        self._proxies = proxies = marked.proxies
        chance = marked.chance
        self._mark = mark
        self.key = key = b"{%b} list" % mark
        self.crashes = chance.random() < 0.6
        """Whether it crashes a node. Otherwise it stalls it."""
        forms = {
            "read": [[b"LLEN", mark]],
            "script that reads": [[b"EVAL_RO", b"return 1", b"0", mark]],
            "write": [[b"RPUSH", key, mark]],
            "script": [[b"EVAL", PUSH_SCRIPT, b"1", key, mark]],
            "transaction": [[b"MULTI"], [b"RPUSH", key, mark], [b"EXEC"]],
            "blocking": [[b"BLPOP", mark, b"0.05"]],
        }
        self._form = chance.choice([*forms])
        self._commands = forms[self._form]
        if chance.random() < 0.5:
            self._commands = [[b"RPUSH", key, b"before"], *self._commands, [b"RPUSH", key, b"behind"]]
        self._ends = chance.choice(("waits", "waits", "waits", "half-closes", "leaves"))
        self.replies: list[Any] = []
        self._reader = hiredis.Reader(replyError=Error, notEnoughData=...)
        self._hit_terms: set[int] = set()
        self._is_closed = self._was_abandoned = False
        self._sender: ProxyClient | None = None
        self.node: Computer | None = None
        """Node that the client is connected to; None for the proxy."""
        if chance.random() < 0.4:
            self._since = proxies.note_term()
            self._sender = proxies.accept(self)
        else:
            running = [each for each in cluster.computers.values() if each.running]
            self.node = chance.choice([*running, *cluster.leaders()])
            assert self.node.core is not None
            self._since = self.node.core.term
            proxies.connect_to(self.node, self)

    def __str__(self) -> str:
        way = "the proxy" if self.node is None else self.node.name
        return f"{self._mark.decode()} ({self._form}, through {way}, its client {self._ends})"

    @property
    def is_over(self) -> bool:
        return self._is_closed or len(self.replies) == len(self._commands)

    def connection_made(self, transport: Any) -> None:
        self._cluster.tell(f"{self} is sent: {self._commands}")
        transport.write(b"".join(map(encode, self._commands)))
        if self._ends == "half-closes":
            transport.write_eof()
        elif self._ends == "leaves":
            self._cluster.world.after(50, transport.close)

    def data_received(self, data: bytes) -> None:
        self._cluster.note(data)
        self._reader.feed(data)
        for reply in iter(self._reader.gets, ...):
            self.replies.append(reply)
            if is_refusal(reply) and self.node is None:
                self._proxies.check_refusal(str(self), self._since)
            elif is_refusal(reply) and self.node is not None:
                check_refusal_of_node(str(self), self.node, self._since)

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_closed = True

    def note_hit(self, computer: Computer) -> None:
        """Check that the request may run on this node."""
        if computer.core is None or not computer.leads:
            return
        term = computer.core.term
        is_again = bool(self._hit_terms - {term})
        must(not (is_again and self._was_abandoned), f"{self} is read again for a client that may have left")
        is_read = self._form in ("read", "script that reads")
        self._was_abandoned = is_read and self._sender is not None and self._sender.socket.is_half_closed
        lost = self._hit_terms - self._cluster.checks.transfers - {term}
        must(len(lost) < 2, f"{self} hits the leader of term {term}, after those of {sorted(lost)}")
        self._hit_terms.add(term)

    def end_stall(self, computer: Computer, release: Callable[[], bool]) -> None:
        """Let the request continue on the node that it has stalled.

        The stall comes just before the request runs. The node may then put the request back, for example an
        EXEC that must wait for the client's earlier write. A real request would not have stalled the node by
        then, so the client's own node rightly counts no attempt. Other senders cannot tell, and count one.
        """
        assert computer.core is not None
        term = computer.core.term
        has_run = release()
        if not has_run and computer is self.node:
            self._hit_terms.discard(term)

    def check(self, values: list[bytes]) -> None:
        must(self.is_over, f"{self} gets no reply after the storm: {self.replies}")
        for position, command in enumerate(self._commands):
            if command[0] not in (b"RPUSH", b"EVAL"):
                continue
            count = values.count(command[-1])
            is_queued = self._form == "transaction" and command[-1] == self._mark
            reply = self.replies[position + is_queued : position + is_queued + 1]
            if not reply or str(reply[0]).startswith("UNKNOWN"):
                allowed = (0, 1)
            else:
                allowed = (0,) if isinstance(reply[0], Error) else (1,)
            must(count in allowed, f"{self}: {command} has happened {count} times, and is told {reply}")
