"""One application's connection to the proxy.

Start reading at `ProxyClient.advance`, which decides what happens next. The work is done by the components
below, which share a `ClientContext`. Each component uses only those that are further down in the list. A
*link* is a connection from the proxy to a node.

    dispatcher      chooses the shard and the link for the next requests, or fails them after the timeout
    group_sender    sends these requests together, as a request group
    link_keeper     sets up new links, passes on push messages, and handles the loss of a link
    responder       passes on the replies, and tracks the connection state, such as the database
    size_check      refuses a request that is too large, before it has arrived
    passage         moves the client to the proxy that replaces this one
    invalidations   empties the application's client-side cache if invalidations may have been lost
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

from ironkv.proxy.client.backend import READY
from ironkv.proxy.client.client_context import ClientContext, ClientPart
from ironkv.proxy.client.client_socket import ClientSocket, SocketOwner
from ironkv.proxy.client.connection_state import ConnectionState
from ironkv.proxy.client.dispatcher import Dispatcher
from ironkv.proxy.client.group_sender import GroupSender
from ironkv.proxy.client.invalidations import Invalidations
from ironkv.proxy.client.link_keeper import LinkKeeper
from ironkv.proxy.client.passage import Passage
from ironkv.proxy.client.passed_client import PassedClient
from ironkv.proxy.client.request_queue import RequestQueue
from ironkv.proxy.client.responder import Responder
from ironkv.proxy.client.size_check import SizeCheck
from ironkv.proxy.cluster.shard import ProxyShard
from ironkv.proxy.core import ProxyCore
from ironkv.proxy.requests import is_write
from ironkv.request_rules.buffer_limits import has_subscribe

TOO_MANY_CLIENTS: Final = b"-ERR max number of clients reached\r\n"

MakeSocket: TypeAlias = Callable[[ProxyCore, SocketOwner], ClientSocket]


class ProxyClient(ClientPart):
    """One client of the proxy. Implements `ServedClient` and `SocketOwner`, which document its methods."""

    __slots__ = (
        "_dispatcher",
        "_has_abandoned",
        "_invalidations",
        "_is_scheduled",
        "_keeper",
        "_passed",
        "_sender",
        "_size_check",
        "has_subscribed",
        "passage",
    )

    def __init__(
        self,
        proxy: ProxyCore,
        make_socket: MakeSocket = ClientSocket,
        state: ConnectionState | None = None,
        queue: RequestQueue | None = None,
    ) -> None:
        socket = make_socket(proxy, self)
        client = ClientContext(proxy, self, socket, state or ConnectionState(), queue or RequestQueue(socket))
        super().__init__(client)
        self._has_abandoned = False
        self.has_subscribed = False
        """Whether the client has probably been a subscriber, and so may become one again."""
        self._size_check = SizeCheck(client)
        self._is_scheduled = False
        self._invalidations = Invalidations(client)
        responder = Responder(client, self._invalidations)
        self._keeper = LinkKeeper(client, responder, self._invalidations)
        self._sender = GroupSender(client, responder)
        self._dispatcher = Dispatcher(client, self._sender, responder)
        self.passage = Passage(client, self._invalidations)
        self._passed: PassedClient | None = None
        """What the previous proxy knew about the client, until the connection is open here."""
        client.backends.begin(self._keeper, responder)

    @classmethod
    def passed(cls, proxy: ProxyCore, make_socket: MakeSocket, passed: PassedClient) -> ProxyClient:
        """Create a client for a connection of the proxy that this one replaces."""
        client = cls(proxy, make_socket, passed.state)
        client._passed = passed
        client._keeper.is_passed = True
        return client

    @classmethod
    def take_over(cls, socket: ClientSocket, state: ConnectionState, queue: RequestQueue) -> ProxyClient:
        """Create a client for a connection that other code in the proxy (a `Frontend`) has served until now.

        For example, during a migration, the connection's requests went to a Redis server. The requests in
        `queue` are now sent to the cluster, so none of them may have been executed yet. The leader checks the
        login and restores the connection's `state`, just as after a failover. If that fails, the connection
        is closed.
        """
        client = cls(socket.proxy, lambda *_: socket, state, queue)
        socket.owner = client
        client._backends.note_transaction(socket.proxy.shards.first)
        client.on_open()
        return client

    @property
    def socket(self) -> ClientSocket:
        """The asyncio protocol for the application's connection."""
        return self._socket

    @property
    def address(self) -> str:
        return self._socket.address

    @property
    def is_blocked(self) -> bool:
        return self._queue.is_blocked

    @property
    def awaits_leader(self) -> bool:
        return not all(shard.serves_writes for shard in self._awaited_shards())

    def _awaited_shards(self) -> list[ProxyShard]:
        """Return the shards from which the reply to the client's first request must come."""
        if self._client.wave is not None:
            return self._client.wave.first_shards()
        if self._requests or (self._socket.has_input and not self._client.id):
            return [self._backends.current.shard]
        return []

    @property
    def memory(self) -> int:
        total = self._socket.memory + self._queue.memory + self._subscriptions.memory
        if self._state.transaction is not None:
            total += self._state.transaction.memory
        if self._client.wave is not None:
            total += self._client.wave.memory
        return total + self._backends.memory

    @property
    def is_trusted(self) -> bool:
        return self._socket.parser.trusted

    @property
    def is_subscriber(self) -> bool:
        return self._subscriptions.is_active or self._queue.is_subscribing

    @property
    def is_target(self) -> bool:
        return self._client.is_target

    # -- opening and closing

    def on_open(self) -> None:
        if not self._proxy.admit(self):
            self._client.reject(TOO_MANY_CLIENTS)
            return
        if self._passed is not None:
            self.passage.arrive(self._passed)
            self._passed = None
            self.has_subscribed |= self.is_subscriber
        self.advance()

    def finish(self) -> None:
        self._socket.wind_down()

    def on_gathered(self) -> None:
        if self._queue.is_blocked and self._queue.is_amid_pipeline and self._socket.partial is None:
            # The next link asks for the outcome, and sends the command again with the time that is left.
            self._backends.current.interrupt()
        self.advance()

    def close(self, last: bytes = b"") -> None:
        self._socket.close(last)

    @property
    def is_slow(self) -> bool:
        return self._socket.is_slow

    @property
    def awaits_write(self) -> bool:
        return any(map(is_write, self._requests))

    def shed(self) -> None:
        memory = self.memory
        if not self._size_check.drop_incomplete(memory):
            self._size_check.drop_transaction(memory)

    def evict(self) -> None:
        self._socket.evict()

    def on_leave(self) -> None:
        """Count this client in the statistics if it has disconnected with a write still unanswered.

        Operators should know of such clients, because the write may still run, and the client's library may
        also repeat it on a new connection.
        """
        if not self._has_abandoned and self._state.reply_mode == b"ON" and any(map(is_write, self._requests)):
            self._has_abandoned = True
            self._proxy.count_abandoning_client()

    def on_close(self) -> None:
        self._backends.close()
        self._client.wave = None
        self._subscriptions.clear()
        self._proxy.forget(self, self._client.id)
        self._queue.remove(len(self._requests))
        self._client.is_at_rest = False

    # -- what the proxy and other clients ask for

    def reconnect(self) -> None:
        self._keeper.reconnect()

    def become_target(self) -> None:
        self._invalidations.become_target()

    def invalidate(self) -> None:
        self._invalidations.invalidate()

    # -- deciding what to do next

    def take_input(self, data: bytes) -> bool:
        """Send ordinary requests of an idle client at once, and return True. This is the most common case."""
        if self._client.is_at_rest and not self._requests and self._sender.send_from_rest(data):
            return True
        # Look for SUBSCRIBE in the raw bytes. The request stays unparsed while an earlier one is in flight,
        # and the writes of other clients could overtake it meanwhile (`subscribe_order`).
        is_logged_in = self._state.is_logged_in
        may_subscribe = is_logged_in or self._keeper.expects_no_login
        if may_subscribe and has_subscribe(data) and not self._socket.closing:
            self.has_subscribed = True
            self._queue.is_subscribing = is_logged_in
            self._queue.has_unparsed_subscribe = True
            # No limit covers the channels' names, so those of a client that may be a stranger are not kept.
            self._proxy.subscribe_order.begin(self, data if is_logged_in else b"")
        return False

    def wait_for_tick(self) -> None:
        self._proxy.wait_for_tick(self)

    def on_tick(self) -> None:
        self._socket.check_progress()
        self.advance()
        if self._socket.has_hung_up and not self._socket.closing:
            if any(map(self._dispatcher.waits_for_outage, self._awaited_shards())):
                self._socket.close()  # with all its requests (`request_rules.outage`)
            else:
                self._proxy.wait_for_slow_tick(self)

    def _has_only_blocked(self) -> bool:
        """Return whether the client is blocked in the first request of its pipeline, so a retry is safe."""
        wave = self._client.wave
        is_blocked = self._queue.is_blocked or (wave is not None and wave.is_blocked)
        return is_blocked and not self._queue.is_amid_pipeline

    def _may_parse(self) -> bool:
        """Return whether to parse the client's input, which normally needs a leader that has accepted it.

        Until then the parser would refuse large requests, because nobody knows whether the client needs a
        password. On the fail-fast port, the requests are about to be refused anyway.
        """
        if self._client.id:
            return True
        return self._socket.fails_fast and self._dispatcher.waits_for_outage(self._backends.current.shard)

    def _advance_later(self) -> None:
        """Continue in the next iteration of the event loop, so that other clients are served first."""

        def resume() -> None:
            self._is_scheduled = False
            self.advance()

        if not self._is_scheduled:
            self._is_scheduled = True
            self._proxy.network.call_later(0, resume)

    def advance(self) -> None:
        """Send the client's next requests, or do whatever else is possible, until the client has to wait.

        This is called after every event: new input, a reply, a lost link or a timer tick. It decides only by
        the current state, and not by the event, so an extra call does no harm.
        """
        socket = self._socket
        shards = self._proxy.shards
        order = self._proxy.subscribe_order
        self._client.is_at_rest = False
        has_parsed = False
        while not socket.closing:
            if self._backends.followed != shards.generation and not self._keeper.follow_shards():
                return

            if self.passage.send is not None and self.passage.leave():
                return

            if socket.blocks_until is not None and self._has_only_blocked():
                socket.ending = True

            # 1. Wait for the application to read its replies. That wait is not the leader's fault.
            if socket.is_slow and socket.must_pause():
                order.end(self)  # it has neither a subscription nor a waiting SUBSCRIBE
                self._queue.unserved_since = None
                if self._client.wave is not None:
                    self._client.wave.restart_deadline()
                self._backends.pause()
                return

            # 2. Wait for the replies to the previous wave or group.
            if self._client.wave is not None:
                if not self._dispatcher.continue_wave(self._client.wave):
                    return
                continue
            if self._backends.are_paused:
                self._backends.resume()
            backend = self._backends.current
            if backend.in_flight:
                if socket.fails_fast and self._dispatcher.refuse_in_flight(backend):
                    socket.flush()
                    continue
                if not backend.is_running:  # a SUBSCRIBE behind a blocked command may never come
                    order.end(self)
                if socket.ending and self._queue.is_blocked:
                    self._sender.leave_blocked()
                return
            if self._subscriptions.is_changing:
                return
            if order.pending and not (self._requests or self._queue.has_unparsed_subscribe):
                order.end(self)  # a busy client may not come to rest for seconds

            # 3. Refill the queue.
            if socket.is_gathering and not self._requests:
                return
            parser = socket.parser
            if not self._requests and (socket.has_input or not parser.idle) and self._may_parse():
                if has_parsed and not parser.trusted:
                    # The proxy has refused the previous request itself. Before a login, requests are parsed
                    # and refused one by one, which would block the event loop for seconds in a long pipeline.
                    self._advance_later()
                    return
                has_parsed = True
                self._queue.refill()
                self._size_check.check()
                if socket.is_half_closed:  # for example, the client has come and gone during an election
                    self.on_leave()

            # 4. Send the first requests. Without any, close the connection, get a link, or rest.
            if self._requests:
                if not self._dispatcher.dispatch():
                    return
            elif parser.error:
                socket.close(parser.error.wire if self._client.id else backend.reason_for_timeout())
            elif (socket.ending or socket.blocks_until is not None) and not socket.has_input:
                socket.close()
            elif backend.stage is not READY:
                if not self._dispatcher.connect_idle():
                    return
            else:
                order.end(self)
                self._queue.rest()
                self._client.is_at_rest = self._client.passes_unseen and self.passage.send is None
                return
            socket.flush()
