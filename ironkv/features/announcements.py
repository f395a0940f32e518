"""Notifications that tell clients to connect to another node, before their requests begin to fail.

There are two kinds:

- A client that uses the node as a Redis Sentinel learns of a new leader from the pub/sub message
  `+switch-master`.
- A client that has sent CLIENT MAINT_NOTIFICATIONS ON gets the RESP3 push message `MOVING`, with another
  node's address. The client library opens its new connections at that address for `VALID_S` seconds, and then
  returns to its configured address. Only a library that is known to return gets the message.

A node sends `MOVING` when it loses the leadership, and names the new leader. If followers forward writes
(`on_follower_write = forward`), clients can stay on a follower, so a node sends `MOVING` only before it
stops.
"""

from typing import Final

from ironkv.errors import CommandSyntaxError
from ironkv.features.cluster.sentinel import master_names
from ironkv.features.pubsub.pubsub import PubSub
from ironkv.replication.events import Event
from ironkv.resp.replies import OK, Push, Reply, encode
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.server.states import State
from ironkv.state.commands.table import Args

SWITCH_MASTER: Final = b"+switch-master"
VALID_S: Final = 30
RETURNS_TO_ITS_URL: Final = b"redis-py"
"""The client library that gets `MOVING`, by its name in CLIENT SETINFO.

ioredis and node-redis ask for the message too, but keep the new address for good, and fail when that node
dies. Add a library only with a test like `tests/clients/test_moving.py`.
"""
USES_ONLY_HOST: Final = b"redis-py"
"""Client library that ignores the port of the new address."""


class WantsMoving(State):
    """State of a client after CLIENT MAINT_NOTIFICATIONS ON."""

    __slots__ = ("wants_address",)

    def __init__(self, *, wants_address: bool) -> None:
        self.wants_address = wants_address


class Announcements(Feature):
    """Sends `+switch-master` and `MOVING` to the clients of this node. Every node does this."""

    def __init__(self, server: Server, pubsub: PubSub) -> None:
        super().__init__(server)
        self._pubsub = pubsub
        self._address_book = self.group.address_book
        self._me = self.settings.node.id
        self._leader: str | None = None
        """Last known leader."""
        self._leader_address: tuple[str, int] | None = None
        self.master_switched: Event[[bytes, bool]] = Event()
        """Fired after `+switch-master` is published, with the message and whether it names the TLS ports."""
        self.group.events.role_changed.subscribe(self._on_role_changed)

    @serves("CLIENT|MAINT_NOTIFICATIONS")
    def client_maint_notifications(self, client: Client, args: Args) -> Reply:
        """CLIENT MAINT_NOTIFICATIONS (ON | OFF) [option value ...]: turn `MOVING` messages on or off.

        With the option `MOVING-ENDPOINT-TYPE none`, the messages contain no address. All other options and
        values are ignored.
        """
        if not len(args) % 2 or args[2].upper() not in (b"ON", b"OFF"):
            raise CommandSyntaxError
        options = dict(zip(map(bytes.upper, args[3::2]), args[4::2], strict=True))
        if args[2].upper() == b"ON":
            client.enter(
                WantsMoving(wants_address=options.get(b"MOVING-ENDPOINT-TYPE", b"").lower() != b"none")
            )
        else:
            client.leave(WantsMoving)
        return OK

    def _on_role_changed(self) -> None:
        leader = self.group.leader()
        if leader is None or leader not in self._address_book.clients:
            return
        has_led = self._leader == self._me
        self._leader = leader
        if has_led and leader != self._me and not self.settings.forwards:
            self._send_moving(leader)
        before = self._leader_address
        self._leader_address = self._address_book.clients[leader]
        if before is None or before == self._leader_address:
            return
        for is_tls in (False, True):
            old = self._host_and_port(before, is_tls)
            new = self._host_and_port(self._leader_address, is_tls)
            for name in master_names(self.group):
                message = b"%b %b %b" % (name, old, new)
                self._pubsub.announce(SWITCH_MASTER, message, is_tls)
                self.master_switched(message, is_tls)
        self.group.wake()

    def _host_and_port(self, address: tuple[str, int], is_tls: bool) -> bytes:
        return b"%b %d" % (address[0].encode(), self._address_book.ports_at(*address).of_kind(is_tls))

    def send_away(self) -> bool:
        """Tell this node's clients with `MOVING` to use another node, because this node is about to stop.

        This is needed only if followers forward writes. Without forwarding, the clients were already sent to
        the new leader when this node lost the leadership. The message names only a node for which the
        settings announce a client address, because other addresses may be unreachable for clients behind a
        load balancer.

        Return False if no message was sent. The clients must then find another node themselves.
        """
        book = self._address_book
        others = [node for node in book.clients if node != self._me and book.announces(node)]
        if not self.settings.forwards or not others:
            return False
        leader = self.group.leader()
        self._send_moving(leader if leader in others else others[0])
        return True

    def _send_moving(self, node: str) -> None:
        """Send `MOVING` with the address of `node` to the clients that have asked for such messages.

        The Raft term serves as the message's sequence number.
        """
        book = self._address_book
        term = self.group.driver.core.term
        host = book.clients[node][0]
        ports = book.ports(node)
        own_ports = book.ports(self._me) if self._me in book.clients else ports
        for client in [*self.server.clients.by_id.values()]:
            port = ports.of_kind(client.is_tls)
            is_same_port = port == own_ports.of_kind(client.is_tls)
            state = client.state(WantsMoving)
            if (
                state
                and client.proto == 3
                and client.lib_name.startswith(RETURNS_TO_ITS_URL)
                and (is_same_port or not client.lib_name.startswith(USES_ONLY_HOST))
            ):
                endpoint = f"{host}:{port}".encode() if state.wants_address else None
                client.push(encode(Push([b"MOVING", term, VALID_S, endpoint]), 3))
        self.group.wake()
