"""Inspects each request of an unsharded cluster to find those that sharding would reject or split.

This is part of the preflight check (`growth_check`), and rejects nothing itself. It uses the same rules as
the proxy and the shards (`state.commands.routing`).
"""

from collections.abc import Callable, Iterable
from itertools import chain, islice
from typing import NamedTuple

from ironkv.errors import CommandError
from ironkv.features.transactions.queue import TransactionQueue
from ironkv.features.transactions.watched_keys import Watching
from ironkv.server.client import Client
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.routing import Reach, always_has_one_slot, classify
from ironkv.state.commands.slot_checks import ONE_DATABASE
from ironkv.state.commands.table import LOCAL, Args, Command, every
from ironkv.state.slots import slot_of

type CountRequest = Callable[[Client, Command, CommandError | None, Iterable[bytes]], None]
"""Counts a request: (client, command, its error with shards or None if it would be split, its keys)."""


class _Misfit(NamedTuple):
    """Why a request would not run on one shard as it does now."""

    refusal: CommandError | None
    keys: Iterable[bytes]


class GrowthGate(Gate):
    """Inspects the requests of all clients. The commands of a transaction are inspected together, at EXEC."""

    def __init__(self, count: CountRequest) -> None:
        self._count = count
        self._always_fit = frozenset(command.name for command in every() if always_has_one_slot(command))
        self._counted: dict[Client, Args] = {}
        """The request that was counted last for each client. A request that waits passes the gates again."""

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        if command.name in self._always_fit and not client.db_index:
            return command
        if self._counted.get(client) is args:
            return command
        misfit = _misfit(client, command, args)
        if misfit is None:
            return command
        if not client.is_running:
            # The shortcut asks about a whole chunk, and may still leave it to the loop, which would count it
            # again. After any other verdict than the command, it leaves the chunk to the loop at once.
            return None
        self._counted[client] = args
        self._count(client, command, *misfit)
        return command

    def forget_finished(self) -> None:
        """Release the requests that cannot pass this gate again."""
        self._counted = {client: args for client, args in self._counted.items() if client.queued}


def _misfit(client: Client, command: Command, args: Args) -> _Misfit | None:
    """Return why a request would be refused or split, or None if it would run as it does now."""
    if client.db_index and command.route is not LOCAL:
        return _Misfit(CommandError(ONE_DATABASE), keys_of(command, args))
    is_direct = not client.is_proxied
    watching = client.state(Watching)
    watched = [] if watching is None else [name for _, name in islice(watching.watch.keys, 1)]
    queue = client.state(TransactionQueue)
    if queue is not None and (command.name == "EXEC" or command.aborts_multi):
        return _misfit_of_transaction(queue, watched, is_direct)
    if command.name != "WATCH":
        watched = []
    placement = classify(command, args, bound_slot=next(map(slot_of, watched), None), direct=is_direct)
    if placement.reach in (Reach.REFUSED, Reach.SPLIT):
        return _Misfit(placement.refusal, chain(watched, keys_of(command, args)))
    return None


def _misfit_of_transaction(queue: TransactionQueue, watched: list[bytes], is_direct: bool) -> _Misfit | None:
    """Return the first refusal among the queued commands. `watched` holds the first watched key, if any."""
    first_key = watched
    bound_slot = next(map(slot_of, watched), None)
    for command, args in queue.commands:
        placement = classify(command, args, in_transaction=True, bound_slot=bound_slot, direct=is_direct)
        if placement.refusal is not None:
            return _Misfit(placement.refusal, chain(first_key, keys_of(command, args)))
        if bound_slot is None and placement.slot is not None:
            bound_slot = placement.slot
            first_key = [keys_of(command, args)[0]]
    return None
