"""Workers: clients that wait in a blocking command, and close their connections at a drawn time.

A worker leaves as with TCP: its node or proxy sees only the end of the input, and a later reply resets the
connection. These are the checks (`request_rules.refusals`):

    - No node or proxy begins or repeats a blocking command once the end of the input has arrived there,
      whether or not it has read that far.
    - After the storm, no such connection is still open.
"""

import asyncio
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final
from unittest import mock

from ironkv.features.blocking.blocking import Blocking
from ironkv.features.blocking.waiter import Waiter
from ironkv.features.forwarding.forwarded_client import ForwardedClient, RequestGroup
from ironkv.features.forwarding.forwarder import Forwarder
from ironkv.proxy.client.client import ProxyClient
from ironkv.proxy.client.group_sender import GroupSender
from tests.sim.checks import must
from tests.sim.whole.callers import encode

if TYPE_CHECKING:
    from tests.sim.whole.computer import Computer
    from tests.sim.whole.proxies import Proxies

BLOCKING: Final = (
    "BLPOP {worker#}jobs 0",
    "BLMOVE {worker#}jobs {worker#}taken LEFT LEFT 0",
    "BZPOPMIN {worker#}jobs 60",
    "BLMPOP 0 1 {worker#}jobs LEFT",
    "XREAD BLOCK 0 STREAMS {worker#}jobs 0",
)
"""Each worker waits for a key of its own, by which the checks recognize its command."""
EARLIER: Final = ("", "", "DEL {worker#}other", "LLEN {worker#}other")
"""Requests in front of the blocking one, in the same pipeline."""
_find_key = re.compile(rb"\{worker\d+\}jobs").search


class Workers:
    """The workers of a run."""

    def __init__(self, proxies: Proxies) -> None:
        self._proxies = proxies
        self._cluster = proxies.cluster
        self._chance = chance = proxies.cluster.knobs.chance("workers")
        self._patience_ms = chance.choice((100, 400, 1_000))
        self._count = 0
        self._by_key: dict[bytes, Worker] = {}
        self._through_proxy: list[ProxyClient] = []

    def go_on(self) -> None:
        cluster = self._cluster
        chance = self._chance
        if not cluster.stormy:
            return
        running = [each for each in cluster.computers.values() if each.running]
        cluster.world.after(chance.expovariate(1 / 80), self.go_on)
        self._count += 1
        texts = chance.choice(EARLIER), chance.choice(BLOCKING)
        commands = [text.replace("#", str(self._count)).encode().split() for text in texts if text]
        leaves_at_once = chance.random() < 0.2  # as it seems to a process that was stopped meanwhile
        patience_ms = 0 if leaves_at_once else chance.uniform(0, self._patience_ms)
        worker = Worker(self._proxies, commands, patience_ms)
        self._by_key[b"{worker%d}jobs" % self._count] = worker
        if running and chance.random() < 0.6:
            self._proxies.connect_to(chance.choice(running), worker)
        else:
            self._through_proxy.append(self._proxies.accept(worker))

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Watch the three places at which an attempt of a blocking command begins."""
        send = GroupSender._send
        run_message = Forwarder._run_message
        block = Blocking._block

        def from_proxy(sender: GroupSender, wire: bytes, *others: Any, **options: Any) -> None:
            self._note_attempt("the proxy", wire)
            send(sender, wire, *others, **options)

        def from_follower(
            forwarder: Forwarder, forwarded: ForwardedClient, request_group: RequestGroup, **options: Any
        ) -> Any:
            if request_group.blocks:
                self._note_attempt("a follower", b" ".join(request_group.commands[0][1]))
            return run_message(forwarder, forwarded, request_group, **options)

        def at_node(blocking: Blocking, waiter: Waiter, *others: Any, **options: Any) -> None:
            client = waiter.client
            if not (client.origin_node or client.is_proxied):  # otherwise its sender has counted the attempt
                self._note_attempt("its node", b" ".join(waiter.args))
            block(blocking, waiter, *others, **options)

        with (
            mock.patch.object(GroupSender, "_send", from_proxy),
            mock.patch.object(Forwarder, "_run_message", from_follower),
            mock.patch.object(Blocking, "_block", at_node),
        ):
            yield

    def _note_attempt(self, sender: str, request: bytes) -> None:
        if found := _find_key(request):
            is_for_nobody = self._by_key[found[0]].is_known_to_have_left
            must(not is_for_nobody, f"{sender} waits for {found[0].decode()}, after the worker has left")

    def check(self, leader: Computer) -> None:
        assert leader.core is not None
        sockets = [client.socket for client in self._through_proxy]
        must(all(each.closing for each in sockets if each.ending), "the proxy keeps a worker that has left")
        for name, computer in self._cluster.computers.items():
            if computer.process is None:
                continue
            # No leader serves a removed node, even after the storm. Requests that are not blocked wait there
            # until their deadline, whether or not their client has left. It may have missed its removal.
            is_member = name in leader.core.configuration.everybody
            knows_leader = computer.process.leading or computer.process.group.leader_to_ask() is not None
            has_leader = is_member and knows_leader
            for client in computer.process.server.clients.all:
                if client.last_command is not None and client.last_command.name.startswith("RAFT"):
                    continue  # a change of members takes no element, and waits until its own deadline
                # A command that a lost leader was running may have taken an element. It waits for its reply
                # like any other write, and `_note_attempt` checks that it does not block again.
                forwarded = client.state(ForwardedClient)
                request_group = forwarded.request_group if forwarded else None
                is_in_doubt = request_group and (request_group.tried_in or request_group.ticket)
                waits = client.waits_for is not None if has_leader else client.blocked and not is_in_doubt
                is_kept = waits and client.ending and not client.closing
                must(not is_kept, f"{name} keeps a blocked client that has left")


class Worker(asyncio.Protocol):
    """A client that sends one pipeline, and leaves after `patience_ms`."""

    def __init__(self, proxies: Proxies, commands: list[list[bytes]], patience_ms: float) -> None:
        self._cluster = proxies.cluster
        self._commands = commands
        self._patience_ms = patience_ms
        self._transport: Any = None
        self._has_left = False

    def connection_made(self, transport: Any) -> None:
        self._cluster.tell(f"a worker sends {self._commands}")
        self._transport = transport
        transport.write(b"".join(map(encode, self._commands)))
        if self._patience_ms:
            self._cluster.world.after(self._patience_ms, self._leave)
        else:
            self._leave()

    @property
    def is_known_to_have_left(self) -> bool:
        """Whether the end of the input has reached the machine of the node or proxy."""
        theirs = self._transport.peer
        return self._has_left and not (theirs.is_cut or theirs.forgotten_s)

    def _leave(self) -> None:
        if self._transport.is_open:
            self._cluster.tell(f"the worker of {self._commands} leaves")
            self._has_left = True
            self._transport.write_eof()

    def data_received(self, data: bytes) -> None:
        self._cluster.note(data)
        if self._has_left:
            self._transport.abort()
