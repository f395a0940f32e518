"""Applications behind two proxies, from no shards to three, to one and to none, while nodes are killed.

No client may see an error or a closed connection, and each write, job and message must happen once.
"""

import argparse
import contextlib
import signal
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import cycle, islice
from random import Random
from typing import Final, NamedTuple

from ironkv.admin.client import shard_status
from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.modules.shards import client as shards
from ironkv.state.slot_ranges import format_slots, slots_in
from ironkv.state.slots import SLOTS
from ironkv.testing import Cluster, Node, Sections, wait_for
from tests import fork_server
from tests.applications import campaign, catalog
from tests.applications.plain_clients import PlainClients, RoundTrip
from tests.applications.running import Running
from tests.modules.archive.helpers import ironkv
from tests.programs import NODE
from tests.support import leader_loss
from tests.support.proxy_process import running_proxy

FIRST: Final = "shard1"
FURTHER: Final = ("shard2", "shard3")
PHASES: Final = (
    "growing", "shrinking", "three shards", "before", "growing", "shrinking", "one shard", "after", "growing",
    "shrinking",
)  # fmt: skip
"""The kills are dealt out to the phases in this order, so most of them meet a move."""

NO_KILL: Final = "without a kill"
FOLLOWER_KILLED: Final = "at the kill of a follower"
LEADER_KILLED: Final = "at the kill of a leader"
HAND_OVER: Final = "at the kill of a leader, for the slots that were moving"
PAUSE_MAX_S: Final = {NO_KILL: 1.0, FOLLOWER_KILLED: 1.0, LEADER_KILLED: 1.0, HAND_OVER: 3.0}
"""Longest pause of each kind that a quiet machine may show."""


class Kill(NamedTuple):
    """The death of a node."""

    at: float
    """Monotonic time in seconds."""
    until: float
    """Time at which its shard had a leader that serves."""
    was_leader: bool
    moving: frozenset[int]
    """Slots that were being copied or handed over."""


def _settings(name: str, *, is_new_shard: bool) -> Sections:
    return {
        "server": {"on_follower_write": "redirect" if is_new_shard else "forward"},
        "cluster": {"name": name, "secret": "s" * 32, "sharded": is_new_shard},
    }


class Growth:
    """The clusters and the clients of one run. All of them end with `stack`."""

    def __init__(self, stack: contextlib.ExitStack, options: argparse.Namespace) -> None:
        self._stack = stack
        self._chance = Random(options.seed)
        self._began = time.monotonic()
        self._planned = Counter(islice(cycle(PHASES), options.kills))
        self._kills: list[Kill] = []
        self._first = stack.enter_context(Cluster(settings=_settings(FIRST, is_new_shard=False)))
        self.clusters = {FIRST: self._first}
        directory = self._first.directory
        self._ports = [
            stack.enter_context(running_proxy(self._first.addresses, directory / f"proxy{number}.log"))
            for number in (1, 2)
        ]
        self._running: list[Running] = []
        routes = cycle([self._ports, self._ports[::-1]])
        for name, application in catalog.WITH_SHARDS.items():
            url, worker_url = (f"redis://127.0.0.1:{port}" for port in next(routes))
            running = Running(name, application, url, directory, options.interval, worker_url)
            self._running.append(stack.enter_context(contextlib.closing(running)))
        self._working = campaign.wait_for_jobs(self._running)
        for each in self._running:
            each.skip_banner()
        self._plain = [
            stack.enter_context(contextlib.closing(PlainClients(name, *next(routes)))) for name in "ab"
        ]

    def _say(self, text: str) -> None:
        print(f"{time.monotonic() - self._began:6.1f}  {text}", flush=True)

    # -- the operator

    def run(self) -> None:
        """Take the cluster all the way. Stop early once a client has noticed something."""
        for _ in self._steps():
            self._working = campaign.wait_for_jobs(self._working)
            if self._working != self._running or any(each.problems for each in self._plain):
                return

    def _steps(self) -> Iterator[None]:
        yield from self._kills_at_rest("before", [FIRST])
        yield from self._begin_check()
        for name in FURTHER:
            cluster = self._stack.enter_context(Cluster(settings=_settings(name, is_new_shard=True)))
            self.clusters[name] = cluster
            self._shards("add", cluster.nodes[0].address)  # without --force, so the check must be silent
            yield
        # All slots leave the first shard, so that the slot of each queue moves, too.
        for slots, target in zip(_divided(range(SLOTS), self._planned["growing"]), cycle(FURTHER)):
            self._kill_during_move(slots, target)
            yield
        self._shards("rebalance")
        yield
        yield from self._kills_at_rest("three shards", [FIRST, *FURTHER])
        away = sorted(slot for shard in self._status().shards[1:] for slot in slots_in(shard.slots))
        for slots in _divided(away, self._planned["shrinking"] + 1)[:-1]:  # `remove` moves the last part
            self._kill_during_move(slots, FIRST)
            yield
        for name in reversed(FURTHER):
            self._shards("remove", name)
            self.clusters[name].kill_all()
            yield
        yield from self._kills_at_rest("one shard", [FIRST])
        self._shards("disable")
        for port in self._ports:
            wait_for(partial(_has_no_shards, port), "the proxy has dropped the map")
        yield
        yield from self._kills_at_rest("after", [FIRST])

    def _begin_check(self) -> Iterator[None]:
        """Give the nodes the settings of a future shard, and restart one at a time."""
        for node in self._first.nodes:
            self._say(f"restart {node.id} with cluster.sharded")
            text = node.settings.config.read_text()
            text = text.replace('"forward"', '"redirect"').replace("sharded = false", "sharded = true")
            node.stop()
            node.settings.config.write_text(text)
            self._first.start()
            yield

    def _shards(self, *words: str) -> None:
        self._say(f"ironkv shards {' '.join(words)}")
        ran = ironkv("shards", *words, "--yes", "-p", self._first.wait_for_leader().port)
        assert ran.status == 0, ran.out + ran.err

    def _status(self) -> shard_status.ShardingStatus:
        with self._first.follow_leader() as first:
            status = shards.current_status(first)
        assert status is not None
        return status

    # -- the kills

    def _kills_at_rest(self, phase: str, names: Sequence[str]) -> Iterator[None]:
        for _ in range(self._planned[phase]):
            name = self._chance.choice(names)
            self._kill(name, self.clusters[name].wait_for_leader(), phase)
            yield

    def _kill_during_move(self, slots: Sequence[int], target: str) -> None:
        """Move slots, and kill a node of the source, of the target or of the first shard meanwhile."""
        source = next(shard.name for shard in self._status().shards if slots[0] in slots_in(shard.slots))
        name = self._chance.choice([*{source: None, target: None, FIRST: None}])
        leader = self.clusters[name].wait_for_leader()
        ranges = format_slots(sum(1 << slot for slot in slots))
        self._shards("move", ranges, "--to", target, "--no-wait")
        time.sleep(self._chance.uniform(0, 0.2))
        self._kill(name, leader, f"moving from {source} to {target}")
        wait_for(lambda: self._status().is_settled, "the slots have moved")

    def _kill(self, name: str, leader: Node, occasion: str) -> None:
        """Depose the leader of a shard, or every fifth time kill a follower, and start that node again."""
        cluster = self.clusters[name]
        victim = leader
        way = leader_loss.way_of(len(self._kills))
        if len(self._kills) % 5 == 4:
            victim = self._chance.choice(cluster.followers(leader))
            way = leader_loss.KILL
        killed_at = time.monotonic()
        leader_loss.depose(victim, way)
        with next(node for node in self._first.nodes if node is not victim).connect() as witness:
            status = shard_status.status_of(witness)
        # Three shards have one move at a time. The witness may not know yet that the first one has ended.
        moves = () if status is None else status.moves[:2]
        moving = frozenset(slot for move in moves for slot in slots_in(move.slots))
        cluster.wait_for_leader()
        self._kills.append(Kill(killed_at, time.monotonic(), victim is leader, moving))
        role = "leader" if victim is leader else "follower"
        during = f", move {moves[0].id} is open" if moves else ""
        self._say(f"fault {len(self._kills)}: {way} {victim.id}, {role} of {name} ({occasion}{during})")
        self._working = campaign.wait_for_jobs(self._working)
        cluster.start()

    # -- the result

    def report(self, *, checks_pauses: bool) -> bool:
        """End the work of all clients, print what they have seen, and return whether that is right."""
        for clients in self._plain:
            clients.finish()
        leader_kills = [kill.at for kill in self._kills if kill.was_leader]
        verdicts = campaign.finish(self._running, self._working, leader_kills)
        is_right = not any(each.problems for each in [*verdicts.values(), *self._plain])
        during_moves = sum(bool(kill.moving) for kill in self._kills)
        print(f"{len(self._kills)} kills, {len(leader_kills)} of leaders, {during_moves} during moves")
        for name, verdict in verdicts.items():
            print(f"{name:16}{verdict}")
        for clients in self._plain:
            print(f"{'plain clients':16}{dict(clients.turns)}", *clients.problems, sep="\n    ✗ ")
        trips = sorted((trip for each in self._plain for trip in each.round_trips), key=lambda t: -t.seconds)
        print(f"the longest of {len(trips):,} round trips of the plain clients:")
        for kind, limit_s in PAUSE_MAX_S.items():
            longest = [*islice((trip for trip in trips if _kind_of(trip, self._kills) == kind), 3)]
            is_too_long = bool(longest) and longest[0].seconds > limit_s
            shown = ", ".join(f"{trip.seconds:.2f} s at {trip.began - self._began:.1f}" for trip in longest)
            print(f"  {'!' if is_too_long else ' '} {kind} (limit {limit_s:g} s): {shown or 'none'}")
            if is_too_long and checks_pauses:
                is_right = False
        return is_right


def _divided(slots: Sequence[int], count: int) -> list[Sequence[int]]:
    """Return `count` parts of about equal length."""
    return [slots[len(slots) * part // count : len(slots) * (part + 1) // count] for part in range(count)]


def _has_no_shards(port: int) -> bool:
    """Return whether a proxy accepts another database, and a transaction with keys of two slots."""
    with Client("127.0.0.1", port, campaign.PATIENCE_S) as client:
        if isinstance(client.pipeline([("SELECT", 1)])[0], ErrorReply):
            return False  # the proxy closes the connection after a refused SELECT
        replies = client.pipeline([("MULTI",), ("INCR", "a"), ("INCR", "b"), ("EXEC",)])
    return not any(isinstance(reply, ErrorReply) for reply in replies)


def _kind_of(trip: RoundTrip, kills: Sequence[Kill]) -> str:
    """Return the key of `PAUSE_MAX_S` for a round trip."""
    for kill in kills:
        # A move that a kill has interrupted continues after the election, and may only then freeze its slots.
        if trip.ended < kill.at or trip.began > kill.until + PAUSE_MAX_S[LEADER_KILLED]:
            continue
        if not kill.was_leader:
            return FOLLOWER_KILLED
        return LEADER_KILLED if kill.moving.isdisjoint(trip.slots) else HAND_OVER
    return NO_KILL


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.applications.growth", description=__doc__)
    parser.add_argument("--kills", type=int, default=40, help="with stops and transfers (40)")
    parser.add_argument("--interval", type=float, default=0.3, help="seconds between two jobs (0.3)")
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument(
        "--check-pauses", action="store_true", help="also fail for a long pause; needs a quiet machine"
    )
    options = parser.parse_args()
    NODE.require()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that all processes are stopped
    fork_server.install()
    print(f"seed {options.seed}", flush=True)
    is_right = False
    with contextlib.ExitStack() as stack:
        growth = Growth(stack, options)
        try:
            growth.run()
            is_right = growth.report(checks_pauses=options.check_pauses)
        finally:
            if not is_right:
                campaign.keep_logs(growth.clusters.values())
    if not is_right:
        print("✗ clients have noticed")
        return 1
    print("✓ no error, no closed connection, and each write, job and message once")
    return 0


if __name__ == "__main__":
    sys.exit(main())
