"""Leader watch: finds the leader by asking every node, ten times a second.

A node counts as the leader only if it says so itself, and no node knows a leader of a later term. The watch
asks all nodes all the time, because a leader that is stopped or cut off sends no sign of that.

The addresses of the members are those by which the nodes know each other. From the proxy's machine, one may
lead to another server, as 127.0.0.1 does. So a member counts only with the right id and cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from ironkv.errors import NO_PROXY
from ironkv.proxy.link import Address, Link, Network, Receiver
from ironkv.proxy.replies import NEEDS_UPGRADE, decode, text_of
from ironkv.state.commands.table import Args

ASK_EVERY_S: Final = 0.1
"""Seconds between two questions to a node while the leader is known. Otherwise each tick asks."""
SILENT_S: Final = 2.0
"""Seconds without an answer after which the connection to a node is made anew."""
REDIAL_S: Final = 0.2


@dataclass(frozen=True, slots=True, eq=False)
class Leader:
    """A leader, for as long as one connection to it lasts."""

    address: Address
    id: str
    term: int


class _Answer(NamedTuple):
    """Reply to IRONKV LEADER."""

    term: int
    leader: str
    node: str
    level: int
    members: list[Address]
    cluster: int
    """Id of its cluster; 0 while the node is loading or new."""
    transferred: list[int]
    """Recent terms whose leaders have handed over."""
    is_old: bool
    """Whether the node runs a version before 0.4.0, which cannot restore a connection as a whole."""


def _parse(wire: bytes) -> _Answer | None:
    try:
        term, leader, node, level, members, cluster, *more = decode(wire)
        addresses = [Address(host.decode(), int(port), name.decode()) for name, host, port, *_ in members]
        transferred = [int(each) for each in more[0]] if more else []
        return _Answer(
            int(term),
            leader.decode(),
            node.decode(),
            int(level),
            addresses,
            int(cluster, 16),
            transferred,
            is_old=not more,
        )
    except (TypeError, ValueError, AttributeError):
        return None


class _Probe(Receiver):
    """Connection on which one node is asked."""

    def __init__(self, watch: LeaderWatch, address: Address) -> None:
        self._watch = watch
        self.address = address
        self.cluster = 0
        """Id of the cluster that has named this address as a member's; 0 if that node did not know it."""
        self.answer: _Answer | None = None
        self.answered = 0
        """Number of the question that `answer` answers."""
        self.problem = ""
        """Why there is no answer."""
        self.is_shard = False
        """Whether the node has last answered as a shard."""
        self._link: Link | None = None
        self._is_asking = False
        self._asked_at = -REDIAL_S

    def ask(self, number: int, request: Args) -> None:
        waited = self._watch.now - self._asked_at
        if self._is_asking:
            if waited >= SILENT_S:
                self.on_lost(TimeoutError("no answer"))
            return
        if self._link is None:
            if waited < REDIAL_S:
                return
            self._link = Link(self._watch.network, self.address, self)
        self._is_asking = True
        self._asked_at = self._watch.now
        self._link.ask(request, lambda wire: self._on_answer(number, wire))

    def _on_answer(self, number: int, wire: bytes) -> None:
        self._is_asking = False
        answer = _parse(wire)
        self.is_shard = wire == NO_PROXY.wire
        watch = self._watch
        address = self.address
        if answer is None:
            self.problem = text_of(wire)
            if self.is_shard:
                self.answer = None
                watch.choose(self)
            elif watch.current is not None and watch.current.address == address:
                watch.heard_at = watch.now  # an error says nothing about its role, but it is alive
            return
        if address.node and (answer.node != address.node or self.cluster not in (0, answer.cluster)):
            self.answer = None
            self.problem = f"this is not the cluster's {address.node}"
        else:
            self.answer = answer
            self.answered = number
            self.problem = ""
        watch.choose(self)

    def describe(self) -> str:
        """Return why the node is not the proxy's leader."""
        if self.problem:
            return self.problem
        if self.answer is None:
            return "no answer"
        return NEEDS_UPGRADE if self.answer.is_old else "does not lead"

    def on_lost(self, error: Exception | None) -> None:
        self.close()
        if error is not None or not self.problem:
            self.problem = str(getattr(error, "strerror", None) or error or "connection closed")
        self._watch.choose(self)

    def close(self) -> None:
        if self._link is not None:
            self._link.abort()
        self._link = None
        self.answer = None
        self._is_asking = False


class LeaderWatch:
    """Watch of the nodes at `seeds`, and of all members that these name."""

    def __init__(self, network: Network, seeds: Iterable[Address], confirmed: Callable[[], None]) -> None:
        """Prepare the watch. It calls `confirmed` after each answer of the leader."""
        self.network = network
        self.now = 0.0
        self.current: Leader | None = None
        self.has_old_leader = False
        """Whether there is a leader, but one whose version is too old. It does not count as `current`."""
        self.level = 0
        """Feature level of the cluster."""
        self.heard_at = 0.0
        """Time of the last answer of any leader."""
        self.confirmed = 0
        """Number of the last question that the leader has answered."""
        self._members: set[str] = set()
        """Ids of the members, as the leader has last named them."""
        self._on_confirmed = confirmed
        self._seeds = set(seeds)
        self._probes = {address: _Probe(self, address) for address in seeds}
        self._asked = self._wanted = 0
        """Numbers of the last question, and of the one that `doubt` waits for."""
        self._asked_at = -ASK_EVERY_S

    def doubt(self) -> int:
        """Ask again soon. Once `confirmed` reaches the result, the leader has answered after this call."""
        self._wanted = self._asked + 1
        return self._wanted

    def nodes(self) -> dict[str, Address]:
        """Return the members that answer and are new enough, by id."""
        probes = sorted(self._probes.values(), key=lambda probe: bool(probe.address.node))
        nodes = {each.answer.node: each.address for each in probes if each.answer and not each.answer.is_old}
        return {node: address for node, address in nodes.items() if not self.is_removed(node)}

    def transferred_terms(self) -> set[int]:
        """Return the recent terms whose leaders have handed over, as far as any node has heard."""
        answers = [probe.answer for probe in self._probes.values() if probe.answer is not None]
        return {term for answer in answers for term in answer.transferred}

    def is_removed(self, node: str) -> bool:
        """Return whether a node is no member any more. It may still answer, but it gets no further entry."""
        return bool(self._members) and node not in self._members

    @property
    def has_shards(self) -> bool:
        """True if a node of this cluster answers as a shard, and no node answers otherwise.

        A member's address that has never answered as that member may lead to any other server.
        """
        probes = self._probes.values()
        is_told = any(probe.is_shard and (probe.answered or not probe.address.node) for probe in probes)
        return is_told and all(probe.answer is None for probe in probes)

    def problems(self) -> str:
        """Return what each node says, for a message about a missing leader."""
        texts = {str(probe.address): probe.describe() for probe in self._probes.values()}
        return "; ".join(f"{address}: {text}" for address, text in texts.items())

    def tick(self, now: float, session: bytes) -> None:
        """Ask the nodes if it is time. The question also keeps the `session` alive."""
        self.now = now
        is_sure = self.current is not None and self.confirmed >= self._wanted
        if is_sure and now - self._asked_at < ASK_EVERY_S:
            return
        self._asked = self._asked + 1
        self._asked_at = now
        request = [b"IRONKV", b"LEADER", session] if session else [b"IRONKV", b"LEADER"]
        for probe in [*self._probes.values()]:
            probe.ask(self._asked, request)

    def choose(self, changed: _Probe) -> None:
        """Choose the leader, after a probe has got or lost its answer."""
        answers = [(probe, probe.answer) for probe in self._probes.values() if probe.answer is not None]
        term = max((answer.term for _, answer in answers if answer.leader), default=0)
        if changed.answer is not None and changed.answer.term >= term:
            self._add(changed.answer)
        # A seed may be a load balancer, so it serves only if the member's own address does not.
        promising = {probe.address.node for probe in self._probes.values() if not probe.problem}
        leading = [
            probe
            for probe, answer in answers
            if (answer.leader, answer.term) == (answer.node, term)
            and (probe.address.node or answer.node not in promising)
        ]
        best = max(leading, key=lambda probe: bool(probe.address.node), default=None)
        self.has_old_leader = best is not None and best.answer is not None and best.answer.is_old
        if best is None or best.answer is None or self.has_old_leader:
            self.current = None
            return
        answer = best.answer
        current = self.current
        if current is None or (current.address, current.term) != (best.address, term):
            self.current = Leader(best.address, answer.node, term)
        elif changed is not best:
            return
        self.level = max(self.level, answer.level)
        self.heard_at = self.now
        self.confirmed = best.answered
        self._members = {answer.node, *(address.node for address in answer.members)}
        for address in sorted(self._probes.keys() - self._seeds - {*answer.members, best.address}):
            self._probes.pop(address).close()
        self._on_confirmed()

    def _add(self, answer: _Answer) -> None:
        """Ask the members that a node names, unless it is alone: a standalone node has no cluster id."""
        for address in answer.members if len(answer.members) > 1 else ():
            if address.host and address.port:
                if address not in self._probes:
                    self._probes[address] = _Probe(self, address)
                probe = self._probes[address]
                probe.cluster = answer.cluster or probe.cluster

    def close(self) -> None:
        for probe in self._probes.values():
            probe.close()
