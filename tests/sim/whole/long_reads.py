"""Long reads: the signal of a blocked event loop arrives while a read looks up a key.

No time passes meanwhile. Most signals only make further reads wait for the Raft timer. In runs with scenes,
some also say that the read has taken a part of the leader's limit, or all of it. Then the read must end,
unless it belongs to a logged transaction. Others find that the read has taken the free memory.
A signal may also arrive as any request begins, and then makes all further requests wait.
"""

import contextlib
import sys
from collections.abc import Callable, Iterator
from types import FrameType
from typing import TYPE_CHECKING, Any
from unittest import mock

from ironkv.interruption import reader_of
from ironkv.resp.replies import Reply
from ironkv.server.reads import Reads
from ironkv.state.commands.table import Command, command_named
from ironkv.state.keyspace.draft import DraftDatabase
from ironkv.state.keyspace.keyspace import Database
from tests.server.long_reads import grow, is_ended, signal
from tests.sim.whole import seeds
from tests.sim.whole.computer import Broken

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster


class LongReads:
    """Signals of all nodes of one run."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._chance = cluster.knobs.chance("long reads")
        self._share = 0.0 if cluster.seed in seeds.UNMARKED else self._chance.choice((0.0, 0.02, 0.1))
        """Share of the lookups that get a signal."""
        self._beginnings = cluster.knobs.chance("slow requests")
        is_held = cluster.seed not in seeds.NEVER_HELD
        self._share_of_requests = self._beginnings.choice((0.0, 0.002, 0.01)) if is_held else 0.0
        """Share of the requests that get a signal when they begin."""
        self._growth = cluster.knobs.chance("growing reads")
        may_grow = cluster.seed not in seeds.WITHOUT_GROWING_READS
        self._share_of_growth = self._growth.choice((0.0, 0.2, 0.5)) if may_grow else 0.0
        """Share of the signals at lookups that check the memory of a growing process."""
        self._must_end = False
        """Whether the running read has used up the whole time of a leader."""

    def _on_lookup(self, frame: FrameType) -> None:
        cluster = self._cluster
        process = cluster.world.turn_of and cluster.world.turn_of.process
        if not (cluster.stormy and process and self._chance.random() < self._share and reader_of(frame)):
            return
        timer = process.server.reads.timer
        runner = process.features.scripts.runner
        # The serial oracle and the proxy's clients expect a value from each read.
        part = self._chance.choice((0.0, 0.4, 1.0)) if cluster.has_scenes else 0.0
        is_script_on_loop = runner.context is not None and runner.running is None
        if cluster.has_scenes and not self._must_end and self._growth.random() < self._share_of_growth:
            grow(process, frame, [0, 1 << 20], free=self._growth.randint(-1, 0))
            return
        is_delivered = signal(process, frame, part * timer.limit_s)
        if (
            is_delivered
            and part == 1.0
            and timer.is_replaceable
            and not (is_script_on_loop or timer.is_exempt)
        ):
            self._must_end = True

    def _begin_request(self, name: bytes) -> Command | None:
        cluster = self._cluster
        process = cluster.world.turn_of and cluster.world.turn_of.process
        if not process or process.group.loading:  # the timer that sends the signal starts after the recovery
            return command_named(name)
        if cluster.stormy and self._beginnings.random() < self._share_of_requests:
            signal(process, sys._getframe(), 0.0)
        return command_named(name)

    def _signalled(self, find: Callable[..., Any]) -> Callable[..., Any]:
        def signalled(*args: Any, **named: Any) -> Any:
            self._on_lookup(sys._getframe())
            return find(*args, **named)

        return signalled

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        """Deliver signals during the block."""
        execute = Reads.execute

        def checked(*args: Any) -> Reply:
            self._must_end = False
            reply = execute(*args)
            if self._must_end and not is_ended(reply):
                raise Broken(f"a leader lets {args[2].name} go on after its time is up")
            return reply

        with contextlib.ExitStack() as stack:
            if self._share_of_requests:
                stack.enter_context(mock.patch("ironkv.server.loop.command_named", self._begin_request))
            if self._share:
                stack.enter_context(mock.patch.object(Reads, "execute", checked))
                for kind in (Database, DraftDatabase):
                    stack.enter_context(mock.patch.object(kind, "find", self._signalled(kind.find)))
            yield
