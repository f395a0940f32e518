"""The CLIENT TRACKING state of one client: which of its replies it may cache, and how it gets invalidations.

A follower cannot track the keys of requests that it forwards to the leader, because it does not run them. So
it sends an invalidation for these keys directly after the replies, which keeps the client from caching them
(`ForwardedReads`). A *request group* is a series of one client's requests that are forwarded together.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final

from ironkv.errors import CommandError
from ironkv.features.pubsub.subscriptions import Subscriptions
from ironkv.features.tracking.mode import TrackingMode
from ironkv.interruption import interruptible
from ironkv.resp.replies import Push, Reply, encode
from ironkv.server.client import Client
from ironkv.server.states import Gate, State
from ironkv.state.commands.scripting.read_keys import ReadKeys
from ironkv.state.commands.scripting.redis_call import Context
from ironkv.state.commands.table import READ, Args, Command
from ironkv.state.commands.traits import Traits
from ironkv.state.keyspace.keyspace import Database

if TYPE_CHECKING:
    from ironkv.features.tracking.tracking import Tracking

CHANNEL: Final = b"__redis__:invalidate"
"""Channel in the messages to clients that receive the invalidations of others and use RESP2."""
PREFIX_BYTES: Final = 350
"""Bytes of memory for each prefix of BCAST, in addition to the prefix itself."""


def memory_of_prefixes(prefixes: Sequence[bytes]) -> int:
    """Return the approximate bytes that tracking needs for these prefixes."""
    return PREFIX_BYTES * len(prefixes) + sum(map(len, prefixes))


def _keys_in(command: Command, args: Args) -> Sequence[bytes]:
    try:
        return command.key_args(args)
    except CommandError:
        return ()


def _tracking_handler(command: Command, tracked: TrackedClient) -> Callable[[Database, Args, int], Reply]:
    """Return a handler that tracks the keys of a read, and then runs that read."""

    @interruptible
    def read(db: Database, args: Args, now_ms: int) -> Reply:
        tracked.tracking.add(tracked, _keys_in(command, args), db)
        return command.handler(db, args, now_ms)

    return read


class CachedRead(Command):
    """Copy of a command table entry that also tracks the keys read, because the client may cache them."""

    __slots__ = ("_tracked",)
    is_cached = True

    def __init__(self, command: Command, tracked: TrackedClient) -> None:
        for name in (*Traits.__slots__, *Command.__slots__):
            setattr(self, name, getattr(command, name))
        self._tracked = tracked
        if not command.runs_lua:
            self.handler = _tracking_handler(command, tracked)

    def keys_in(self, args: Args) -> Sequence[bytes]:
        """Return the keys of a request. An invalid one has none."""
        return _keys_in(self, args)

    def script_ended(self, context: Context, args: Args) -> None:
        """Track the keys that a script, or a transaction with one, has read, before its reply is sent."""
        tracked = self._tracked
        read_keys = context.reads or ReadKeys()
        if not read_keys.is_complete:
            tracked.invalidate(None, after_reply=True)
            return
        reads = dict(read_keys.databases)
        if self.name == "EXEC":
            reads.update(dict.fromkeys(self.keys_in(args), tracked.client.db_index))
        if context.has_written:
            tracked.distrust([*reads])
            return
        for key, database in reads.items():
            tracked.tracking.add(tracked, (key,), tracked.tracking.keyspace.database(database))


class TrackedClient(Gate):
    """Tracking of one client. As a gate, it replaces the command of a read by a `CachedRead`."""

    remembers = True

    def __init__(self, tracking: Tracking, client: Client) -> None:
        self.tracking = tracking
        self.client = client
        self.mode = TrackingMode()
        self.caching = False
        """Whether CLIENT CACHING concerns the next command."""
        self.is_broken = False
        """Whether an invalidation was lost, because the client that receives them has disconnected."""
        self._chosen: Args | None = None
        """The last request to which a CLIENT CACHING applied.

        It is kept because a request that had to wait passes the gates again, even after later requests.
        """
        self._is_transaction_chosen = False
        """Whether CLIENT CACHING concerns the following commands of the current transaction."""
        self._commands: dict[Command, CachedRead] = {}

    def admit(self, client: Client, command: Command, args: Args) -> Command:
        # CLIENT CACHING concerns the next other command. A proxy may put requests of its own in between.
        if command.wire_name == b"CLIENT" or command.direct_only:
            return command
        if self.caching:
            self.caching = False
            self._chosen = args
        if command.name == "MULTI":
            self._is_transaction_chosen = args is self._chosen
        return self._cached(command, chosen=args is self._chosen)

    def in_transaction(self, command: Command, args: Args) -> Command:
        """Return the command for a queued request. CLIENT CACHING before MULTI concerns all of them."""
        if command.name == "CLIENT|CACHING":
            self._is_transaction_chosen |= args[2].upper() == (b"YES" if self.mode.opt_in else b"NO")
            return command
        return self._cached(command, chosen=self._is_transaction_chosen)

    @property
    def flags(self) -> str:
        return "t" + "R" * self.is_broken + "B" * self.mode.broadcast

    @property
    def fields(self) -> dict[str, int]:
        return {"redir": self.mode.redirect}

    @property
    def memory(self) -> int:
        return memory_of_prefixes(self.mode.prefixes)

    def on_leave(self, client: Client) -> None:
        self.tracking.remove(self)
        self._commands.clear()  # they refer back to this state, and the cycle would keep the client

    def _cached(self, command: Command, *, chosen: bool) -> Command:
        mode = self.mode
        if (mode.opt_in and not chosen) or (mode.opt_out and chosen):
            # A proxy may have sent CLIENT CACHING to another shard than the read that it concerns. Tracking
            # one read too many does no harm, but missing one would leave a stale value.
            is_routed = self.tracking.keyspace.slot_ownership is not None and self.client.is_proxied
            if not is_routed:
                return command
        if command.route is not READ and not command.runs_lua:
            return command
        cached = self._commands.get(command)
        if cached is None:
            cached = self._commands[command] = CachedRead(command, self)
        return cached

    def of_exec(self, command: Command, commands: Iterable[tuple[Command, Args]]) -> Command:
        """Return the command for an EXEC that runs a script. Its keys are those of plain reads."""
        keys = keys_read((command, args) for command, args in commands if not command.runs_lua)
        cached = CachedRead(command, self)
        cached.find_keys = lambda args: keys
        return cached

    def distrust(self, keys: Sequence[bytes]) -> None:
        """Invalidate keys directly after the current reply, whose values may already be outdated."""
        prefixes = self.mode.prefixes
        wanted = [key for key in dict.fromkeys(keys) if not prefixes or key.startswith(prefixes)]
        if wanted:
            self.invalidate(wanted, after_reply=True)

    def invalidate(self, keys: list[bytes] | None, *, after_reply: bool = False) -> None:
        """Send an invalidation of these keys; None for all keys."""
        receiver = self.client
        redirect = self.mode.redirect
        if redirect:
            other = receiver.clients.by_id.get(redirect)
            if other is None or other.closing:
                self.is_broken = True
                if receiver.proto == 3:
                    broken = Push([b"tracking-redir-broken", redirect])
                    receiver.push(encode(broken, 3), after_reply=after_reply)
                return
            receiver = other
        if receiver.proto == 3:
            message = Push([b"invalidate", keys])
        elif redirect and receiver.state(Subscriptions) is not None:
            message = Push([b"message", CHANNEL, keys])
        else:
            return  # RESP2 has no messages between replies
        receiver.push(encode(message, receiver.proto), after_reply=after_reply)


class ScriptReads(State):
    """On the leader, collects the keys that scripts read for a follower's client that uses tracking."""

    __slots__ = ("keys",)

    def __init__(self) -> None:
        self.keys = ReadKeys()
        """Keys that the scripts of the request group have read."""

    @property
    def memory(self) -> int:
        return self.keys.memory


class ForwardedReads:
    """On a follower, the keys to invalidate after the replies to a forwarded request group.

    The keys of ordinary reads follow from their arguments. But a script can read keys that it does not
    declare, so the leader sends a *report* of the keys that the scripts have read. The report is missing if
    the leader fails, or if there are too many keys (`ReadKeys`). In that case, the client's whole cache is
    invalidated.
    """

    __slots__ = ("_keys", "_missing_reports", "has_script")

    def __init__(self, commands: Sequence[tuple[Command, Args]]) -> None:
        self._keys = keys_read(commands)
        self.has_script = any(command.is_cached and command.runs_lua for command, _ in commands)
        self._missing_reports = 0

    def expect_report(self) -> None:
        """Record that a leader is asked to run the scripts."""
        self._missing_reports += 1

    def add_report(self, keys: list[bytes]) -> None:
        """Add the keys that the scripts have read in the last attempt."""
        self._missing_reports -= 1
        self._keys += keys

    def invalidate(self, tracked: TrackedClient) -> None:
        """Invalidate the keys behind the last reply of the request group; all keys if some are unknown."""
        if self._missing_reports:
            tracked.invalidate(None, after_reply=True)
        else:
            tracked.distrust(self._keys)


def keys_read(commands: Iterable[tuple[Command, Args]]) -> list[bytes]:
    """Return the keys of all requests whose replies may be cached."""
    return [key for command, args in commands if type(command) is CachedRead for key in command.keys_in(args)]
