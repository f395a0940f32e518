"""FT.DROPINDEX and FT.DROP, which drop an index and can also delete the keys that it contains.

A key that has the right prefix but could not be indexed is not in the index, and must not be deleted. Only
the index's contents show which keys those are. But each node builds the contents by itself, so applying a log
entry must not depend on them. The leader therefore chooses the keys before it logs the command, and logs
plain deletions:

    FT.DROPINDEX books DD   is logged as   FT.DROPINDEX books, DEL book:1 book:3

To choose the keys, the leader queries the index for all documents (`views`). That query sees all earlier
writes, including uncommitted ones of the same batch or transaction. If the index is incomplete or broken, the
query fails and nothing is changed.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

from ironkv.errors import CommandError
from ironkv.modules.search.commands.definitions import named_prefixes, remove_index
from ironkv.modules.search.commands.flags import OF_SEARCH
from ironkv.modules.search.commands.views import catalog_of, view_of
from ironkv.modules.search.state.indexer import document_at
from ironkv.modules.search.state.indexes import INDEXED_DATABASE, IndexDefinition
from ironkv.resp.quoting import c_text
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.deletion import delete
from ironkv.state.commands.scripting.redis_call import Context, carry_out_write
from ironkv.state.commands.table import TABLE, WRITE, Args, command, find, leader_handler_of, prefixes_of
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.tables import users
from ironkv.state.tables.registry import Tables

KEYS_PER_DEL: Final = 1_000
"""Maximum keys in one logged DEL. Between two DELs, a long drop can move from the event loop to a thread."""
DELETE_NS: Final = 4_000
"""Estimated work of each replica for deleting one document."""
KEYS_BYTES_MAX: Final = 64 << 20
"""Maximum bytes of the names of all deleted keys. The log needs further bytes for each name."""

_DROP: Final = f"write {OF_SEARCH} @write @slow @dangerous +uses_index +queries_index +deletes"
_IN_STEPS: Final = (
    "and nothing was done: delete the documents in steps, with FT.SEARCH and UNLINK, or keep them"
)


def deletes_documents(args: Args) -> bool:
    """Return whether a request of FT.DROPINDEX or FT.DROP asks to delete the documents."""
    option = args[2].upper() if len(args) > 2 else b""
    return option != b"KEEPDOCS" if args[0].upper() == b"FT.DROP" else option == b"DD"


def _check_option(option: bytes, args: Args) -> None:
    """Raise CommandError unless the index is followed by at most this option."""
    if len(args) > 3:
        raise CommandError(f"ERR wrong number of arguments for '{args[0].lower().decode()}' command")
    # Older versions of redis-py send an empty argument in place of the option.
    if len(args) == 3 and args[2].upper() not in (b"", option):
        raise CommandError(f"Unknown argument `{c_text(args[2][:128])}`")


def _dropped_index(db: Database, name: bytes) -> IndexDefinition:
    dropped = catalog_of(db).get(name)
    if dropped is None:
        raise CommandError("Unknown Index name")
    return dropped


# -- on every replica


@command("FT.DROPINDEX", -2, WRITE, _DROP, check=partial(_check_option, b"DD"))
def ft_dropindex(db: Database, args: Args, now_ms: int) -> Reply:
    """Drop an index and its aliases, and with DD its documents: FT.DROPINDEX index [DD].

    This handler applies the logged command. The leader replaces DD by explicit deletions before it logs the
    command, so DD only appears in old entries, which IronKV 0.4.0 has logged. To give the same result as that
    version, DD here deletes every key that has the index's prefix and type, even if the key could not be
    indexed.
    """
    dropped = _dropped_index(db, args[1])
    remove_index(db, dropped)
    if deletes_documents(args):
        indexed = db.keyspace.database(INDEXED_DATABASE)
        for key in [key for key in indexed.keys() if key.startswith(dropped.prefixes)]:  # noqa: SIM118
            if document_at(indexed, dropped.on, key) is not None:
                delete(indexed, key)
    return OK


# -- on the leader


@leader_handler_of("FT.DROPINDEX")
@command("FT.DROP", -2, WRITE, f"{_DROP} +runs_on_leader", check=partial(_check_option, b"KEEPDOCS"))
def ft_drop(db: Database, args: Args, now_ms: int, context: Context) -> Reply:
    """Drop an index and its aliases, and unless told otherwise its documents: FT.DROP index [KEEPDOCS]."""
    name = _dropped_index(db, args[1]).name
    keys = _decide(context, db, args) if deletes_documents(args) else []
    carry_out_write(context, TABLE[b"FT.DROPINDEX"], db, [b"FT.DROPINDEX", name], now_ms)
    indexed = db.keyspace.database(INDEXED_DATABASE)
    for start in range(0, len(keys), KEYS_PER_DEL):
        context.poll()
        deletion = [b"DEL", *keys[start : start + KEYS_PER_DEL]]
        carry_out_write(context, TABLE[b"DEL"], indexed, deletion, now_ms)
    return OK


def _decide(context: Context, db: Database, args: Args) -> list[bytes]:
    """Query the index on the leader, and return the keys that the drop must delete. Raises CommandError."""
    limit_ns = None if context.meter is None else context.meter.limits.write_ns
    read = partial(_documents, db, args[1], limit_ns)
    if context.env is None:
        return read()
    # A dry run may be aborted at any line, which would corrupt the index. A read stops only between two
    # documents.
    keys: list[bytes] = context.env.limited_read(context.client, find(args), read, True)
    return keys


def _documents(db: Database, name: bytes, limit_ns: int | None) -> list[bytes]:
    """Return the keys of all documents. Raises CommandError if one entry cannot delete that many."""
    view = view_of(db, name)
    if limit_ns is not None and DELETE_NS * len(view) > limit_ns:
        raise CommandError(
            f"ERR deleting {len(view)} documents would take longer than limits.max_write_work_ms allows, "
            f"{_IN_STEPS}"
        )
    keys = view.all_keys()
    if sum(map(len, keys)) > KEYS_BYTES_MAX:
        raise CommandError(f"ERR the keys of the documents exceed {KEYS_BYTES_MAX >> 20} MB, {_IN_STEPS}")
    return keys


@prefixes_of("FT.DROPINDEX", "FT.DROP")
def _dropped_prefixes(tables: Tables, args: Args) -> tuple[Sequence[bytes], int]:
    prefixes, uses = named_prefixes(tables, args)
    return prefixes, uses | users.WRITE if deletes_documents(args) else uses
