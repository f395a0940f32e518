"""Obstacles: the nodes refuse the proxy's own requests, by a rate limit, BUSY, `maxclients` or an ACL rule.

The first three pass, so the other clients of the proxy must see only a pause, or BUSY for a request of their
own. A change of rights hits only the `Hesitator`, which queues writes and always discards them.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from ironkv.features.limits.rate_limits import Allowance
from ironkv.features.scripts.busy import BusyScript
from ironkv.server.connection import TOO_MANY_CLIENTS, Connection
from ironkv.state.commands.table import TABLE
from tests.sim.checks import must
from tests.sim.whole.subscribers import SequentialClient
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.whole.computer import Computer
    from tests.sim.whole.proxies import Proxies

RATE: Final = 2_000
"""Commands per second. No client reaches this limit, but the proxy's own allowance is used up at times."""
DISCARDED: Final = b"{proxy} discarded"
"""Key that only discarded transactions write."""
RIGHTS: Final = (b"multi", b"select", b"watch", b"rpush", b"client")


class Obstacles:
    """Obstacles of a run."""

    def __init__(self, proxies: Proxies) -> None:
        self._cluster = proxies.cluster
        self._chance = proxies.cluster.knobs.chance("obstacles")
        self.are_on = self._chance.random() < 0.6
        self.clients = [Hesitator(proxies), Revoker(proxies)] if self.are_on else []

    def meet(self, computer: Computer, connection: Connection) -> None:
        """Perhaps put an obstacle in the way of a new connection of the proxy. This runs on its node."""
        # Also after the storm, during which a harsh run restores few connections.
        if all(client.is_stopped for client in self.clients) or connection.closing:
            return
        assert computer.process is not None
        obstacle = self._chance.choice(("limit", "busy", "maxclients", None, None, None))
        if obstacle is not None:
            self._cluster.tell(f"{computer.name} meets a connection of the proxy with {obstacle}")
        if obstacle == "maxclients":
            connection.close(TOO_MANY_CLIENTS)
        elif obstacle == "busy":
            # Only for this connection, because the clients of the nodes would lose most of their requests.
            gate = connection.enter(BusyScript(TABLE[b"EVAL"], [b"EVAL", b"while true do end", b"0"]))
            gate.refuses = True
            computer.later(self._chance.expovariate(1 / 40), partial(connection.leave, BusyScript))
        elif obstacle == "limit":
            self._use_up_allowance(computer, connection)

    def _use_up_allowance(self, computer: Computer, connection: Connection) -> None:
        """Leave a debt, as other clients of the same address could."""
        assert computer.process is not None
        limits = computer.process.features.rate_limits
        if not limits.rates.any:
            computer.process.server.live_settings.change({"limits.rate_limit_address_commands": RATE})
        for _, bucket in limits._buckets_for(connection, self._chance.choice([*Allowance])):
            bucket.commands = -self._chance.uniform(0, RATE / 10)


class Hesitator(SequentialClient):
    """A client that sets its connection up, queues writes, and discards them."""

    def __init__(self, proxies: Proxies) -> None:
        super().__init__(proxies, 30)
        self._plan: list[bytes] = []
        self._request = b""
        self._is_in_multi = False

    def next_request(self) -> list[bytes]:
        if not self._plan and self._is_in_multi:
            self._plan = [b"RPUSH"] * self.chance.choice((1, 10, 30)) + [b"DISCARD"]
        elif not self._plan:
            # A setting in front of AUTH makes the default user a former one, which has all rights.
            before = [b"SELECT 0"] if self.chance.random() < 0.2 else []
            setting = self.chance.choice((b"CLIENT SETNAME h", b"WATCH h", b"SELECT 0"))
            self._plan = [b"RESET", *before, b"AUTH hesitator secret", setting, b"MULTI"]
        self._request = self._plan.pop(0)
        return [b"RPUSH", DISCARDED, b"x"] if self._request == b"RPUSH" else self._request.split()

    def take(self, reply: Any) -> None:
        self.is_waiting = False
        if isinstance(reply, Error):
            must("without MULTI" not in str(reply), "the hesitator has lost its transaction")
        elif self._request == b"RPUSH":
            must(reply == b"QUEUED", f"a queued command has run, with the reply {reply}")
        elif self._request in (b"MULTI", b"DISCARD"):
            self._is_in_multi = self._request == b"MULTI"

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._plan = []
        self._is_in_multi = False


class Revoker(SequentialClient):
    """A client that gives the hesitator's user all rights, and takes some away again."""

    def __init__(self, proxies: Proxies) -> None:
        super().__init__(proxies, 150)

    def next_request(self) -> list[bytes]:
        taken = [b"-" + right for right in RIGHTS if self.chance.random() < 0.4]
        return [b"ACL", b"SETUSER", b"hesitator", b"on", b">secret", b"~*", b"+@all", *taken]

    def take(self, reply: Any) -> None:
        self.is_waiting = False
        if not self.is_stopped:  # by chance alone, a restoration would seldom meet the new rights
            self.proxies.break_links_of(b"hesitator")
