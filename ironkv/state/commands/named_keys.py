"""Helpers that find the keys of requests and of logged commands, even if these are malformed."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from ironkv.errors import CommandError
from ironkv.state.commands.scripting.effects import EVICTIONS
from ironkv.state.commands.table import Args, Command, command_named, find
from ironkv.state.commands.traits import OwnTrait

CROSSES_DATABASES: Final = OwnTrait("crosses_databases")
"""Trait of a write that may change another database than the selected one. Examples: MOVE, FLUSHALL."""


def keys_of(command: Command, args: Args) -> Sequence[bytes]:
    """Return the keys of a request; none if it is malformed, because it then fails whatever they hold."""
    try:
        return command.key_args(args)
    except CommandError, IndexError:
        return ()


def keys_of_all(command: Command, requests: Iterable[Args]) -> set[bytes]:
    """Return the keys of several requests of one command, which must have the right number of arguments."""
    if command.has_one_key:
        return {args[1] for args in requests}
    return {key for args in requests for key in keys_of(command, args)}


def first_slot(requests: Iterable[tuple[Command, Args]]) -> int | None:
    """Return the slot of the first key of these requests; None if they have none."""
    slots = (command.slot_of(args) for command, args in requests)
    return next((slot for slot in slots if slot is not None), None)


def named_keys(commands: Iterable[object]) -> Iterator[bytes]:
    """Yield the keys of commands and evictions. Scripts name theirs as arguments, and other effects none."""
    for args in commands:
        if type(args) is not list:
            continue
        if (command := command_named(args[0]) or command_named(args[0].upper())) is not None:
            try:
                yield from keys_of(find(args) if command.subcommands else command, args)
            except CommandError:  # applying it stops this node
                continue
        elif args[0] in EVICTIONS:
            yield from args[1:]
