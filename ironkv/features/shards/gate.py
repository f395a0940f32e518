"""Slot gate: lets a request pass only if this shard serves its keys, as Redis Cluster does.

https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/#redirection-and-resharding
"""

from __future__ import annotations

from binascii import crc_hqx
from collections.abc import Iterable
from functools import partial
from typing import Final

from ironkv.errors import CommandError, NotAvailable, ReplyError
from ironkv.features.shards.directory import Directory
from ironkv.features.transactions.queue import TransactionQueue
from ironkv.features.transactions.transactions import Transactions
from ironkv.server.client import Client
from ironkv.server.clients import Clients
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.slot_checks import ONE_DATABASE, SLOT_IS_MOVING
from ironkv.state.commands.table import LOCAL, WRITE, Args, Command
from ironkv.state.slots import BRACE, SLOTS, slot_of
from ironkv.state.tables.shard_map import Move, bits_of, table_of
from ironkv.state.tables.sharding import Sharding

HOLD_MS: Final = 3_000.0
"""Time for which requests wait for the end of a hand-over. After that they get TRYAGAIN."""
CROSS_SLOT: Final = CommandError("CROSSSLOT Keys in request don't hash to the same slot")
NO_OWNER: Final = NotAvailable("CLUSTERDOWN Hash slot not served")
NOT_IN_TRANSACTION: Final = CommandError("ERR Command not allowed inside a transaction in cluster mode")


class SlotGate(Gate):
    """Gate in front of all clients of a shard."""

    def __init__(self, clients: Clients, directory: Directory, transactions: Transactions) -> None:
        self._clients = clients
        self._directory = directory
        self._transactions = transactions
        self._sharding: Sharding
        self.open = b""
        """By slot: 1 if its requests pass."""
        self._held: Move | None = None
        """Move whose slots make requests wait."""
        self._held_ms = 0.0
        """Time of the steady clock at which `_held` has changed."""
        self._refuses = False
        self._stopped: NotAvailable | None = None
        """Reply of a node that has stopped serving (`histories`)."""

    def stop(self, reason: str) -> None:
        """Refuse from now on all requests that use the data or the map."""
        self._stopped = NotAvailable(f"CLUSTERDOWN this node has stopped serving: {reason}")
        self.open = bytes(SLOTS)
        self._held = None
        self._clients.release(self)

    def renew(self, sharding: Sharding, freezing: Move | None) -> None:
        """Follow the state, and a freeze that is not applied yet."""
        if self._stopped is not None:
            return
        held = sharding.move if sharding.is_undecided or (freezing and freezing == sharding.move) else None
        self._sharding = sharding
        self.open = sharding.served
        if held is not None:
            self.open = table_of(sharding.owned_bits & ~bits_of(held.slots))
        if held != self._held:
            self._held = held
            self._refuses = False
            self._held_ms = self._clients.group.scheduler.steady_ms()
            self._clients.release(self)

    @property
    def held_s(self) -> float:
        """Seconds for which requests for moving slots have been held; 0 if none are."""
        return (
            0.0 if self._held is None else (self._clients.group.scheduler.steady_ms() - self._held_ms) / 1000
        )

    def poll(self) -> None:
        """End the waiting of requests if the hand-over takes too long."""
        if self._held and not self._refuses and 1000 * self.held_s >= HOLD_MS:
            self._refuses = True
            self._clients.release(self)

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        if command.has_one_key:
            key = args[1]
            if self.open[slot_of(key) if BRACE in key else crc_hqx(key, 0) & 0x3FFF] and not client.db_index:
                return command
        if self._stopped is not None:
            return self._verdict_when_stopped(self._stopped, command, args)
        if (
            client.db_index and command.route is not LOCAL
        ):  # only a node that is not in redirect mode allows it
            return CommandError(ONE_DATABASE)
        if command.for_all_shards:
            return command if client.state(TransactionQueue) is None else NOT_IN_TRANSACTION
        if command.name != "EXEC":
            return self._verdict(command, keys_of(command, args))
        queue = client.state(TransactionQueue)
        if queue is None or queue.flawed:
            return command
        verdict = self._verdict(command, (key for each in queue.commands for key in keys_of(*each)))
        return partial(self._discard, verdict) if isinstance(verdict, ReplyError) else verdict

    def _verdict_when_stopped(self, error: NotAvailable, command: Command, args: Args) -> Verdict:
        if command.name == "EXEC":
            return partial(self._discard, error)
        if needs_slots(command, args) or command.for_all_shards or command.route is WRITE:
            return error
        return command

    def _verdict(self, command: Command, keys: Iterable[bytes]) -> Command | ReplyError | None:
        slots = {*map(slot_of, keys)}
        if len(slots) > 1:
            return CROSS_SLOT
        if not slots or self.open[slot := slots.pop()]:
            return command
        if self._held is not None and any(first <= slot <= last for first, last in self._held.slots):
            return SLOT_IS_MOVING if self._refuses else None
        leader = self._directory.leader(self._sharding.map.owners[slot])
        return NO_OWNER if leader is None else NotAvailable(f"MOVED {slot} {leader.host}:{leader.port}")

    def _discard(self, error: ReplyError, client: Client, command: Command, args: Args) -> bool:
        """Refuse EXEC without EXECABORT, so that clients follow the redirect. This is a `Step`."""
        self._transactions.discard(client)
        command.usage.rejected += 1
        client.reply(error)
        return True


def needs_slots(command: Command, args: Args) -> bool:
    """Return whether a node that serves no slot must refuse a request."""
    if command.needs_slots or keys_of(command, args):
        return True
    # Tools wait for a current state with DBSIZE.
    return not (command.route is LOCAL or "admin" in command.flags or command.name == "DBSIZE")
