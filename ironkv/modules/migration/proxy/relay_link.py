"""One client's connection from the proxy to Redis (the *source*), while the proxy relays a migration.

To move the client to IronKV later without losing or repeating a request, the proxy must know exactly which
requests Redis has run. So it sends one *request group*, a run of pipelined requests, at a time. It counts the
replies that are still *owed*, and keeps each request in the client's queue until its reply arrives. A
blocking command is always a group of its own, so no request waits behind it at Redis. Whenever no reply is
owed, the queue holds only requests that have not run, and the proxy knows the connection's full state.
"""

import re
from itertools import islice
from typing import Final

from ironkv.modules.migration.proxy.channels import SourceChannels, is_confirmation
from ironkv.modules.migration.proxy.cursors import is_scan, returns_cursors, with_foreign_cursors
from ironkv.modules.migration.proxy.seen_scripts import SeenScripts
from ironkv.modules.migration.proxy.sliced_wait import SlicedWait
from ironkv.proxy import replies
from ironkv.proxy.client.client import TOO_MANY_CLIENTS
from ironkv.proxy.client.client_socket import ClientSocket
from ironkv.proxy.client.connection_state import ConnectionState
from ironkv.proxy.client.reply_counter import ReplyCounter
from ironkv.proxy.client.request_queue import RequestQueue
from ironkv.proxy.cluster.link import LinkOwner, NodeAddress, encode_any
from ironkv.proxy.cluster.link_queue import LinkQueues, Urgency
from ironkv.proxy.replies import ERROR, OK, PUSH
from ironkv.proxy.requests import INVALID, PLAIN, Handling, command_of, plan_group
from ironkv.request_rules.refusals import may_wait
from ironkv.state.commands.scripting.eval import asks_to_debug
from ironkv.state.commands.table import Args, Command, find

_NO_DEBUGGER: Final = b"-ERR SCRIPT DEBUG is not available through the proxy: connect to the source\r\n"
_is_monitor_line = re.compile(rb"\+\d+\.\d+ \[").match


def master_down(text: str) -> bytes:
    """Return the error which says that the proxy does what `text` describes."""
    return f"-MASTERDOWN the proxy {' '.join(text.split())}\r\n".encode()


def reject(socket: ClientSocket, error: bytes) -> None:
    """Close a connection of which the source has executed nothing."""
    socket.proxy.statistics.rejected_connections += 1
    socket.close(error)


class RelayLink(LinkOwner):
    """Sender of a client's requests to the source, and receiver of their replies."""

    def __init__(
        self,
        links: LinkQueues,
        address: NodeAddress,
        socket: ClientSocket,
        state: ConnectionState,
        queue: RequestQueue,
    ) -> None:
        self.address = address
        self._proxy = socket.proxy
        self._socket = socket
        self._state = state
        self._queue = queue
        self._counter = ReplyCounter()
        self.channels = SourceChannels()
        self.is_ready = False
        """Whether the source has shown if it demands a login."""
        self.owed = 0
        """Number of requests that were sent and have no reply yet."""
        self._is_plain = False
        """Whether their replies may be passed on without a look at each."""
        self._alone: Command | None = None
        """Command of the first request, if that is a request group of its own outside a transaction."""
        self.wait: SlicedWait | None = None
        self.connection = links.open(address, self, Urgency.REQUEST)
        self.connection.ask([b"PING"], self._on_ping)

    def _on_ping(self, wire: bytes) -> None:
        is_open = not wire.startswith(b"-NOAUTH")
        if wire.startswith((TOO_MANY_CLIENTS, b"-DENIED")):
            reject(self._socket, wire)
        elif is_open and self._proxy.options.protected_mode and not self._socket.is_local:
            # The source sees only the proxy's address, so its own protected mode cannot stop this client.
            reject(self._socket, replies.DENIED)
        else:
            self._state.note_default_user(is_open=is_open)
            self._socket.set_trusted(is_open)
            self.is_ready = True

    @property
    def is_settled(self) -> bool:
        """Whether the client can safely leave Redis: no reply is owed, or only that of a harmless WAIT."""
        command = self._alone
        return not self.owed or (command is not None and "blocking" in command.flags and not command.blocks)

    # -- requests

    def send_group(self, scripts: SeenScripts) -> None:
        """Send the first requests of the queue. No reply may be owed."""
        state = self._state
        size, _, handling = plan_group(self._queue.requests)
        group = [*islice(self._queue.requests, size)]
        if handling is not PLAIN:
            if group[0][0].upper() == b"QUIT":
                self._socket.close(OK if state.wants_reply() else b"")
                return
            if any(map(asks_to_debug, group)):  # the debugger has a protocol of its own
                self._socket.close(_NO_DEBUGGER)
                return
            if Handling.ALONE in handling:
                if self._closes_in_place_of(group[0]):
                    self._socket.close()
                    return
                group = [self._prepare_alone(group[0])]
        needs_look = state.transaction or state.is_monitor or self.channels or state.reply_mode != b"ON"
        self._is_plain = handling is PLAIN and not needs_look and not any(map(is_scan, group))
        self.owed = size
        scripts.prepare(group, state)
        self.connection.write(encode_any(group))

    def _closes_in_place_of(self, args: Args) -> bool:
        """Return whether to close the client's connection instead of sending a blocking command to Redis.

        There are two cases:

        - The client has disconnected. A BLPOP could then take an element that nobody receives.
        - The proxy is about to close the connection anyway, and the client can safely repeat the command at
          another proxy (`request_rules.planned_close`).
        """
        command = find(args)
        if self._state.transaction is not None or not (command.blocks and may_wait(command, args)):
            return False
        if self._socket.blocks_until is not None and not self._queue.is_amid_pipeline:
            return True
        return self._socket.has_input_ended()

    def _prepare_alone(self, args: Args) -> Args:
        """Return what to send to Redis in place of a request that needs special handling.

        - CLIENT REPLY OFF is sent as ON, because the proxy must count the replies. The proxy then drops the
          replies itself.
        - A blocking command such as BLPOP gets a short timeout, so that the client can soon move to IronKV.
        - A request that the proxy does not support, such as SUBSCRIBE inside MULTI, is replaced by an invalid
          command, and the proxy supplies the error text. The proxy rejects the same requests after the
          migration, so clients get no new errors then.
        """
        command = find(args)
        if command.direct_only:
            self._queue.own_reply = replies.direct_only(command)
            return INVALID
        if self._state.transaction is not None:
            if command.changes_subscriptions or command.name == "CLIENT|REPLY":
                self._queue.own_reply = replies.NOT_INSIDE
                return INVALID
            return args
        self._alone = command
        if command.name == "CLIENT|REPLY" and args[2].upper() in (b"OFF", b"SKIP"):
            return [*args[:2], b"ON"]
        if not (command.blocks and may_wait(command, args)):
            return args
        now = self._proxy.network.now()
        if self.wait is None:
            self.wait = SlicedWait(command, args, now)
        if not self.wait.open_ends:  # otherwise a move must leave the lookup of `$` to `GroupSender`
            self._queue.blocked_at = self.wait.began_at
        return self.wait.next_request(now, self._socket.blocks_until)

    # -- replies

    def take_chunk(self, data: bytes) -> bool:
        if not (self._is_plain and self.owed):
            return False
        count = self._counter.count(data)
        if not 0 < count <= self.owed:
            return False
        self._remove(count)
        self._socket.write_at_once(data)
        self._socket.owner.advance()
        return True

    def on_reply(self, wire: bytes) -> None:
        if self._alone is not None and self._alone.changes_subscriptions and is_confirmation(wire):
            self._socket.push(wire)
            if self.channels.confirm(self._queue.requests[0], wire):
                self._state.wants_reply()  # confirmations are always sent, but use up a CLIENT REPLY SKIP
                self._remove(1)
        elif not self.owed or self.is_push(wire):
            self._socket.push(wire)
        elif self.wait is not None and self.wait.take(wire, self._proxy.network.now()):
            self.owed = 0
        else:
            wire = self._queue.own_reply or wire
            if returns_cursors(self._queue.requests[0], self._state.transaction):
                wire = with_foreign_cursors(wire, self._state.transaction)
            self._observe(wire)
            if self._state.wants_reply():
                self._socket.write(wire)

    def is_push(self, wire: bytes) -> bool:
        if wire[0] == PUSH or (self._state.proto == 2 and self.channels.is_message(wire)):
            return True
        return self._state.is_monitor and _is_monitor_line(wire) is not None

    def takes_parts(self) -> bool:
        """Return False if the relay may have to read or drop the next reply, and needs it whole."""
        state = self._state
        if not self.owed or self._alone is not None or self.channels or state.reply_mode != b"ON":
            return False
        if returns_cursors(self._queue.requests[0], state.transaction):
            return False
        return state.transaction is None or not state.transaction.changes_connection

    def on_part(self, data: bytes, *, is_last: bool) -> None:
        if is_last:
            self._observe(b"*")  # the state only needs to know that it is no error
        self._socket.write_part(data, is_last=is_last)

    def _observe(self, wire: bytes) -> None:
        """Remove the first request, and update the connection state from its reply."""
        if not self._is_plain:
            args = self._queue.requests[0]
            command = command_of(args)
            # The reply to WATCH has no position in the cluster's log, so the watch is lost at a move.
            self._state.observe(command, args, wire)
            self._socket.set_trusted(self._state.is_logged_in)
            if command is not None and command.name == "RESET" and wire[0] != ERROR:
                self.channels = SourceChannels()
        self._remove(1)

    def _remove(self, count: int) -> None:
        self.owed -= count
        self._queue.remove(count)
        self._queue.own_reply = None
        self._alone = None
        self.wait = None

    def on_chunk_end(self, size: int) -> None:
        self._socket.flush()
        self._socket.owner.advance()
        self._proxy.charge_buffer(size)

    def on_lost(self, error: Exception | None) -> None:
        if self.is_ready:
            self._socket.close()
        else:  # the client has not logged in yet, so only the log names the source
            refusal = master_down(f"cannot reach the source: {error or 'connection closed'}")
            reject(self._socket, replies.without_addresses(refusal, [self.address.host]))
