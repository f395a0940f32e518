"""Creates the search indexes of a Redis server in IronKV, for `ironkv import` and `ironkv migrate`.

Every operation is safe to repeat. An index counts as copied if the cluster's FT.INFO shows the same
definition, no matter which attempt created it.
"""

import time
from collections.abc import Callable, Collection, Iterable
from typing import Final

from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Client, ErrorReply, Reply, info
from ironkv.cli import output
from ironkv.cli.failure import Refused
from ironkv.modules.migration.cli.import_target import run_batch, run_command
from ironkv.modules.migration.client.source_indexes import IndexesRefused, definition_from, read_indexes
from ironkv.modules.search.state.indexes import IndexCatalog, IndexDefinition, create_command
from ironkv.resp.quoting import quoted

NOT_COPIED: Final = (
    "Aliases that are not listed here were not copied. The options PHONETIC and TEMPORARY are never copied"
)
"""What FT.INFO does not show."""
NEAR_KEYS: Final = 2_000
"""Maximum number of keys that may still wait for indexing when a migration switches."""
SHOW_EVERY_S: Final = 2.0


def listed(names: Iterable[bytes]) -> str:
    """Return names of indexes or aliases for a message."""
    return ", ".join(map(quoted, names))


def counted(count: int) -> str:
    return f"{count:,} search {'index' if count == 1 else 'indexes'}"


def summary(names: Collection[bytes], aliases: Iterable[bytes] = ()) -> str:
    """Return a line that names the indexes and aliases which the cluster has taken."""
    return f"{counted(len(names))}: {listed(names)}. Aliases: {listed(aliases) or 'none'}"


def catalog_at(source: Client) -> IndexCatalog:
    """Return the indexes of a Redis server, without their aliases. Raises Refused, OSError, ErrorReply."""
    indexes = read_indexes(source.call)
    if indexes.denial:
        raise Refused(f"the source may have search indexes, but does not list them: {indexes.denial}")
    try:
        indexes.check()
    except IndexesRefused as error:
        raise Refused(str(error)) from None
    return IndexCatalog(indexes.definitions)


def is_sharded(cluster: ClusterClient) -> bool:
    """Return whether the cluster is a shard, even the only one. A shard refuses all FT.* commands."""
    return "shard_count" in info(run_command(cluster, b"INFO", b"cluster"))


def check_target(cluster: ClusterClient, catalog: IndexCatalog) -> None:
    """Raise Refused if there are indexes to create, and the cluster has shards."""
    if catalog.definitions and is_sharded(cluster):
        raise no_indexes_on_shards(catalog.definitions)


def no_indexes_on_shards(names: Iterable[bytes]) -> Refused:
    return Refused(
        f"a cluster with shards cannot have search indexes, and the source has {listed(names)}: use a "
        "cluster without shards"
    )


def create(cluster: ClusterClient, catalog: IndexCatalog, *, replace: bool) -> list[bytes]:
    """Create the indexes and aliases of `catalog` that the cluster does not have yet.

    If the cluster has an index or alias with the same name but another definition, it is overwritten if
    `replace` is set. Returns the names of those that differ and were left unchanged. Raises Refused.
    """
    different = []
    for name, wanted in catalog.definitions.items():
        present = _definition_in(cluster, name)
        if present == wanted:
            continue
        if present is not None:
            if not replace or present.name != name:  # an alias of this name must not cost its index
                different.append(name)
                continue
            _drop(cluster, name)
        (reply,) = run_batch(cluster, 0, [create_command(wanted)])
        # A command that is repeated after a change of leader finds its own index.
        if isinstance(reply, ErrorReply) and _definition_in(cluster, name) != wanted:
            raise Refused(f"the search index {quoted(name)} cannot be created: {reply}")
    for alias, name in catalog.aliases.items():
        if name in different:
            continue
        present = _definition_in(cluster, alias)
        if present is None or replace:
            run_command(cluster, b"FT.ALIASUPDATE", alias, name)
        elif present.name != name:
            different.append(alias)
    return different


def mirror(source: Client, cluster: ClusterClient) -> list[bytes]:
    """Give the cluster exactly the indexes of the source, and return their names. Raises Refused, OSError."""
    catalog = catalog_at(source)
    (present,) = run_batch(cluster, 0, [[b"FT._LIST"]])
    for name in _names(present):
        if name not in catalog.definitions:
            _drop(cluster, name)
    if different := create(cluster, catalog, replace=True):
        raise Refused(
            f"the cluster has aliases with the names of the source's indexes: {listed(different)}. Remove "
            "these aliases with FT.ALIASDEL, and try again"
        )
    return [*catalog.definitions]


def wait_until_indexed(cluster: ClusterClient, meanwhile: Callable[[], None] = lambda: None) -> None:
    """Wait until the cluster's search indexes are built and nearly up to date, before a migration's cutover.

    If the application moved to the cluster earlier, its queries and its writes to indexed keys would be
    delayed. There is no timeout, because Redis keeps serving the application during the wait. `meanwhile` is
    called about ten times a second. Raises Refused if an index is broken by an indexing error, which waiting
    would not fix.
    """
    next_line = 0.0
    while True:
        fields = info(run_command(cluster, b"INFO", b"search"))
        if broken := fields.get("search_first_broken_index"):
            raise Refused(
                f"the search index {broken} is broken on the leader, so its queries would fail after the "
                f"switch. `FT.INFO {broken}` on the leader names the key that broke the index: change or "
                "delete that key at the source"
            )
        building = int(fields.get("search_indexes_building", 0))
        dirty = int(fields.get("search_dirty_keys", 0))
        if not building and dirty <= NEAR_KEYS:
            return
        if time.monotonic() >= next_line:
            left = f"{counted(building)} to build" if building else f"{dirty:,} keys to index"
            output.line(f"waiting for the search indexes before the switch: the cluster has {left}")
            next_line = time.monotonic() + SHOW_EVERY_S
        meanwhile()
        time.sleep(0.1)


def explain_followed(cluster: ClusterClient) -> None:
    """Print which indexes and aliases a cluster has taken from the source that it follows."""
    try:
        names = _names(cluster.call("FT._LIST"))
        aliases = [alias for name in names for alias in _names(cluster.call("FT.ALIASLIST", name))]
    except OSError, ErrorReply:  # a shard has no indexes, and the command has succeeded anyway
        return
    if names:
        output.line(summary(names, aliases))
        output.line(NOT_COPIED)


def _names(reply: Reply) -> list[bytes]:
    return [each for each in reply if isinstance(each, bytes)] if isinstance(reply, list) else []


def _definition_in(cluster: ClusterClient, name: bytes) -> IndexDefinition | None:
    """Return the index that has this name or alias in the cluster, or None."""
    (reply,) = run_batch(cluster, 0, [[b"FT.INFO", name]])
    if not isinstance(reply, ErrorReply):
        return definition_from(reply)
    if str(reply).endswith("no such index"):
        return None
    raise Refused(f"the search index {quoted(name)}: {reply}")


def _drop(cluster: ClusterClient, name: bytes) -> None:
    (reply,) = run_batch(cluster, 0, [[b"FT.DROPINDEX", name]])
    if isinstance(reply, ErrorReply) and _definition_in(cluster, name) is not None:
        raise Refused(f"the search index {quoted(name)} cannot be dropped: {reply}")
