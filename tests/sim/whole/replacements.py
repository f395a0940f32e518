"""Replacements: a new proxy takes over the clients, whatever the cluster is going through.

The checks are those of the clients, none of which may notice. A new proxy needs a leader before it takes over
the ports, but the old one may be slow to pass its clients, so that a failover or an outage comes in between.
Sometimes the old proxy dies on the way. Its clients are then closed, and the others must be served as before.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from ironkv.proxy.client.client_socket import ClientSocket
from ironkv.proxy.core import TICK_S, ProxyCore
from ironkv.proxy.handover import Handover
from tests.support.proxy_replacement import continue_in

if TYPE_CHECKING:
    from tests.sim.whole.proxies import Proxies

TICK_MS: Final = 1000 * TICK_S


class Replacements:
    """One replacement after the other, until the clients stop."""

    def __init__(self, proxies: Proxies) -> None:
        self._proxies = proxies
        self._world = proxies.world
        self._chance = chance = proxies.cluster.knobs.chance("replacements")
        self._pause_ms = chance.choice((100, 500, 2_000))
        self._death_share = chance.choice((0.0, 0.0, 0.0, 0.05))
        self.old: ProxyCore | None = None
        """The proxy that is passing its clients."""
        self.is_stopped = False

    def go_on(self) -> None:
        self._world.after(self._chance.expovariate(1 / self._pause_ms), self._start)

    def _start(self) -> None:
        if not self.is_stopped:
            new = ProxyCore(self._proxies.proxy.options, self._proxies)
            new.start()
            self._take_ports(new)

    def _take_ports(self, new: ProxyCore) -> None:
        proxies = self._proxies
        if self.is_stopped:
            new.stop()
        elif not new.reaches_leader:
            self._world.after(TICK_MS, partial(self._take_ports, new))
        else:
            proxies.cluster.tell("a new proxy takes over the ports")
            self.old = proxies.proxy
            proxies.proxy = new
            delay_ms = self._chance.choice((0, 0, self._chance.uniform(0, 3_000)))
            self._world.after(delay_ms, lambda: self._pass(Handover(self._old, self._send)))

    @property
    def _old(self) -> ProxyCore:
        assert self.old is not None
        return self.old

    def _send(self, socket: ClientSocket, passed: bytes) -> bool:
        end: Any = socket.transport
        if not end.is_open or self._chance.random() < 0.1:  # the new proxy's socket is full
            return False
        self._proxies.cluster.tell(f"the old proxy passes a client of {len(passed)} bytes")
        end.pause_reading()
        self._proxies.post(partial(continue_in, self._proxies.proxy, end, passed))
        return True

    def _pass(self, handover: Handover) -> None:
        proxies = self._proxies
        if proxies.cluster.stormy and self._chance.random() < self._death_share:
            proxies.cluster.tell("the old proxy dies")
            proxies.has_failed = True
            self._exit()
        elif handover.is_over:
            handover.end()
            self._old.drain()
            self._world.after(2_000 if self._old.clients else TICK_MS, self._exit_when_settled)
        else:
            if not proxies.proxy.links.has_backlog:
                handover.call_next()
            self._world.after(TICK_MS, partial(self._pass, handover))

    def _exit_when_settled(self) -> None:
        if self._old.has_open_writes and not self._old.clients:
            self._world.after(TICK_MS, self._exit_when_settled)
        else:
            self._exit()

    def _exit(self) -> None:
        assert not self._old.internal_errors.first
        self._old.stop()
        self.old = None
        self.go_on()
