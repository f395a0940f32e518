"""Calls of the hooks of a row, without a node."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

from ironkv.errors import CommandError
from ironkv.modules.migration.commands import source_commands
from ironkv.state.commands import blocking
from ironkv.state.commands.key_specs import keys_and_uses
from ironkv.state.commands.routing import classify
from ironkv.state.commands.table import LOCAL, WRITE, Args, Command
from tests.rows.data import Data
from tests.rows.requests import shown


def has_arity(row: Command, args: Args) -> bool:
    return row.minimum <= len(args) <= row.maximum


def runs_alone(row: Command) -> bool:
    """Return whether the handler of a row needs nothing but keys."""
    if row.route is LOCAL or row.runs_lua or row.subcommands:
        return False
    return bool(row.keys[0] or row.find_keys) or "keyspace" in row.acl_categories


@contextmanager
def naming(args: Args) -> Iterator[None]:
    """Add the request to the text of an exception."""
    try:
        yield
    except BaseException as error:
        error.add_note(f"request: {shown(args)}")
        raise


def call_hooks(row: Command, data: Data, requests: Iterable[Args]) -> None:
    """Call every hook of a row, whatever its check says. Raises what a hook must not raise."""
    for args in requests:
        if has_arity(row, args):
            with naming(args):
                _call_hooks(row, data, args)


def _call_hooks(row: Command, data: Data, args: Args) -> None:
    db = data.db
    with suppress(CommandError):
        row.verify([*args], data.keyspace)  # a check may replace passwords
    if callable(row.level) and len(args) == row.unchecked_size:
        with suppress(CommandError):
            assert not row.level(args), "an older node would get a form that it does not know"
    with suppress(CommandError):
        row.key_args(args)
    keys_and_uses(row, args)
    row.slot_of(args)
    if row.key_flags_of is not None:
        row.key_flags_of(args)
    if row.find_prefixes is not None:
        with suppress(CommandError):
            row.find_prefixes(data.keyspace.tables, args)
    classify(row, args)  # it calls `shard_refusal`, for requests that nothing has checked
    if row.fills is not None:
        row.fills(args, 0, {(0, b"list"), (1, b"list")})
    if row.blocks:
        blocking.with_less_time(row, args, 5.0)
        with suppress(CommandError):
            blocking.same_request(row, args, row, args)
    if row.route is WRITE:
        row.needs_dry_run(args)
    if row.size_hint is not None:
        with suppress(CommandError):
            assert row.size_hint(db, args) >= 0
    if row.small_form is not None:
        with suppress(CommandError):
            small = row.small_form(db, args)
            assert small is None or small.memory >= 0
    if row.allocates is not None:
        with suppress(CommandError):
            cost = row.allocates(db, args)
            assert min(cost.memory, cost.scratch) >= 0
    if source_commands.is_write(row) and not row.subcommands:
        with suppress(CommandError):
            source_commands.normalized(row, [*args])
