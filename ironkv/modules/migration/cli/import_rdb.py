"""`ironkv import dump.rdb`: loads a Redis or Valkey file, or a backup or an archive, into a cluster.

The file can be an RDB file, or an append-only file or directory. The tool sends one RESTORE per key, in
pipelined batches, and splits large values over several commands. It keeps only one batch in memory, except
that an append-only file must be loaded completely. It finds the leader by itself, and continues after a
failover (`import_target`). If it is interrupted, running the same command again resumes the import.
`backup_import` has the code that is specific to backups and archives.

The definitions of search indexes cannot be read from an RDB file. The tool lists the indexes that it has left
out, or copies their definitions from the running Redis server given by `--indexes-from`.
"""

import argparse
import contextlib
import io
import json
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from pathlib import Path
from typing import Final

from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import ErrorReply
from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused, WrongUsage, confirm
from ironkv.cli.files import reading
from ironkv.cli.offline.create import build, founders, load_libraries
from ironkv.cli.offline.key_listing import print_names
from ironkv.cli.online import connection_options
from ironkv.cli.online.connection_options import access_from, add_options
from ironkv.cli.output import Report
from ironkv.errors import CommandError
from ironkv.modules.archive.cli.backup_source import BackupSource, refuse_folder
from ironkv.modules.feeds.client import list_feeds
from ironkv.modules.json.state.large_documents import LargeDocuments
from ironkv.modules.migration.cli import backup_import, index_copy
from ironkv.modules.migration.cli.append_only import AppendOnlyReading, is_append_only, naming_change
from ironkv.modules.migration.cli.backup_import import MAGICS, ArchiveReading, BackupReading, FileReading
from ironkv.modules.migration.cli.evictions import EvictionWatch
from ironkv.modules.migration.cli.import_target import BATCH_KEYS, Import, check_is_node, client_for_import
from ironkv.modules.migration.cli.later_writes import confirm_undo
from ironkv.modules.migration.cli.migrate import PASSWORD, interruptible_by_signals, source_login
from ironkv.modules.search.state.indexes import INDEXES, IndexCatalog
from ironkv.resp.quoting import quoted
from ironkv.state.commands.patterns import matcher
from ironkv.state.keyspace.keyspace import DATABASES
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.rdb import file
from ironkv.state.rdb.formats.corrupt import Corrupt, Unsupported
from ironkv.state.types.streams import Stream
from ironkv.state.types.write_limits import WriteLimits
from ironkv.system.file_status import is_dir, is_file

SHOWN_MAX: Final = 100
"""Maximum skipped keys that are listed. All are counted."""
CLUSTER: Final = "ironkv"
"""Default name of the cluster that --into creates."""

type Contents = file.RdbReader | AppendOnlyReading | BackupReading


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Load an RDB file or an append-only file of Redis (up to 8.10) or Valkey (up to 9.1) into a running "
        "cluster, or into new data directories. With --flush, restore a backup or an archive into a running "
        "cluster. With the URL of an archive, --without and --replace, undo a mistaken command."
    )
    parser.epilog = (
        "The import finds the leader, and continues after a failover. If the import is interrupted, run the "
        "same command again to resume. The exit status is 0 if all keys are in the cluster, and 1 if some "
        "keys already exist with other values or may have been evicted."
    )
    parser.add_argument(
        "file",
        type=arguments.or_url(arguments.path_or_stream),
        metavar="FILE",
        help="backup, URL of an archive, RDB file, append-only file or directory; - for an RDB file on "
        "standard input",
    )
    parser.add_argument(
        "--into",
        action=arguments.NodeDirectories,
        metavar="ID=DIR",
        help="create the data directory of a new node instead of writing to a running cluster; repeat it for "
        "each node",
    )
    parser.add_argument(
        "--cluster",
        type=arguments.name,
        metavar="NAME",
        help=f"with --into: name of the new cluster (default: {CLUSTER})",
    )
    parser.add_argument("--replace", action="store_true", help="overwrite existing keys and search indexes")
    parser.add_argument(
        "--flush",
        action="store_true",
        help="with a backup, or an archive and --at: first delete the cluster's keys, functions, search "
        "indexes and change feeds",
    )
    parser.add_argument("-y", "--yes", action="store_true", help="do not ask for confirmation")
    parser.add_argument(
        "--keys",
        action=arguments.Once,
        metavar="PATTERN",
        help="import only the keys that match a glob pattern",
    )
    parser.add_argument(
        "--exclude",
        action="append",
        default=[],
        metavar="PATTERN",
        help="leave out the keys that match a glob pattern; may be repeated",
    )
    parser.add_argument(
        "--db",
        action=arguments.Once,
        type=arguments.integer(0, DATABASES - 1),
        metavar="N",
        help="import only the keys of this database",
    )
    parser.add_argument(
        "--skip-unknown",
        action="store_true",
        help="skip keys of types that IronKV does not have (arrays, modules), and list them",
    )
    parser.add_argument(
        "--indexes-from",
        type=connection_options.url,
        metavar="URL",
        help="also copy the search index definitions from this running Redis server, because they cannot be "
        f"read from an RDB file. {PASSWORD} may hold the server's password",
    )
    arguments.add_replay_options(parser, of_directory=False)
    arguments.add_identities(parser)
    arguments.add_json(parser)
    arguments.add_quiet(parser)
    add_options(parser)


class Skipped:
    """Keys that were skipped because IronKV does not have their type."""

    def __init__(self) -> None:
        self.count = 0

    def add(self, key: file.UnsupportedKey) -> None:
        """Count a key, and name it on stderr unless there were many."""
        self.count += 1
        if self.count <= SHOWN_MAX:
            print(f"skipped: key {key.key!r} in database {key.db} is {key.what}", file=sys.stderr)
        elif self.count == SHOWN_MAX + 1:
            print("skipped: more keys, which are counted but not listed", file=sys.stderr)


@contextlib.contextmanager
def _opened(options: argparse.Namespace, skipped: Skipped, report: Report) -> Iterator[Contents]:
    """Context manager that opens the input, and yields a reader for its format: RDB, AOF or IronKV backup.

    The checksum of an RDB file is verified first, or while reading if the input is a pipe. With
    --skip-unknown, keys of unsupported types are added to `skipped`. Raises Corrupt, or FatalError for a
    damaged backup.
    """
    if isinstance(options.file, str):
        yield ArchiveReading(options.file, options, report)
        return
    on_unsupported = skipped.add if options.skip_unknown else None
    path: Path | None = options.file
    if path is not None and is_dir(path):
        refuse_folder(path)
    if path is not None and not path.is_fifo() and is_append_only(path):
        yield AppendOnlyReading(path, on_unsupported, report)
        return
    with naming_change(path), reading(path) as stream:
        if isinstance(stream, io.BufferedReader) and stream.peek().startswith(MAGICS):
            if options.into:
                raise WrongUsage("--into needs a file of Redis: use `ironkv restore` for a backup")
            backup = BackupSource(stream, path or Path("standard input"), options.identity)
            yield FileReading(backup, options, report)
            return
        if path is not None and is_file(path):
            report("checking the file", None)
            file.verify(stream)
            stream.seek(0)
        yield file.read(stream, on_unsupported)


def _is_partial(options: argparse.Namespace) -> bool:
    """Return whether only some keys are imported. Functions, indexes and change feeds are then left out."""
    return options.keys is not None or options.db is not None


def _begin_reading(contents: Contents) -> Iterator[file.RdbKey]:
    """Return all keys. The first one is read immediately, because `contents.aux` is empty until then."""
    items = iter(contents)
    first = [*islice(items, 1)]
    _check_whole(contents)
    return chain(first, items)


def _selected(
    options: argparse.Namespace,
    contents: Contents,
    items: Iterable[file.RdbKey],
    report: Report,
    keys: Callable[[], int],
) -> Iterator[file.RdbKey]:
    """Yield the keys that the options select, and show the progress. `keys` returns how many are in."""
    size = options.file.stat().st_size if isinstance(options.file, Path) else 0
    matches = None if options.keys is None else matcher(options.keys.encode("utf-8", "surrogateescape"))
    exclusions = backup_import.Exclusions(options.exclude)
    has_match = False
    for number, item in enumerate(items):
        if options.db in (None, item.db) and (matches is None or matches(item.key)):
            has_match = True
            if not exclusions.excludes(item.key):
                yield item
        if number % BATCH_KEYS == 0:
            share: float | None
            if isinstance(contents, file.RdbReader):
                share = contents.offset / size if size else None
            else:
                share = number / max(contents.keys, 1)
            report(f"importing: {keys():,} keys", share)
    if _is_partial(options) and not has_match:
        output.warn("no key of the file matches the --keys or --db that you gave, so no key was imported")
    if not options.flush:  # `prepare_flush` has warned before its question
        exclusions.warn_of_unused()


def _check_whole(contents: Contents) -> None:
    """Raise Refused if RDB data from a pipe turns out to be only the preamble of an append-only file."""
    marks = contents.aux.get(b"aof-preamble"), contents.aux.get(b"aof-base")
    if isinstance(contents, file.RdbReader) and b"1" in marks:
        raise Refused("an append-only file cannot be read from a pipe: name the file, or its directory")


def _catalog(options: argparse.Namespace, contents: Contents) -> IndexCatalog:
    """Return the search indexes to create. Raises Refused, OSError, ErrorReply."""
    url: connection_options.Url | None = options.indexes_from
    if url is not None:
        login = source_login(options, url.user, url.password, tls=url.tls)
        with login.connect(url.host, url.port) as source:
            return index_copy.catalog_at(source)
    if isinstance(contents, file.RdbReader) or _is_partial(options):
        return IndexCatalog()
    return contents.catalog


def _with_saved_aliases(catalog: IndexCatalog, contents: Contents) -> IndexCatalog:
    """Return the indexes in `catalog` with the aliases that the RDB file has for them.

    `--indexes-from` reads the definitions with FT.INFO, which does not show aliases, so those must come from
    the file. For an append-only file, `catalog` is returned unchanged. Its RDB preamble has aliases too, but
    the commands after the preamble may have changed them.
    """
    if not isinstance(contents, file.RdbReader):
        return catalog
    saved = contents.indexes.aliases_by_name
    aliases = {alias: name for name in catalog.definitions for alias in saved.get(name, ())}
    return IndexCatalog(catalog.definitions, aliases)


def _into_cluster(options: argparse.Namespace) -> int:
    skipped = Skipped()
    with client_for_import(access_from(options)) as cluster, contextlib.ExitStack() as stack:
        with output.progress(options.quiet) as report:
            contents = stack.enter_context(_opened(options, skipped, report))
            items = _begin_reading(contents)  # a wrong file shows before any connection
        catalog = _catalog(options, contents)
        if options.flush and not isinstance(contents, BackupReading):
            raise Refused(f"--flush needs an IronKV backup, but {options.file or 'the input'} is none")
        index_copy.check_target(cluster, catalog)
        check_is_node(cluster)
        if isinstance(contents, BackupReading) and options.flush:
            backup_import.prepare_flush(cluster, contents, options)
        elif isinstance(contents, BackupReading) and contents.sharding is not None:
            output.warn(f"the backup has only the keys of the shard {contents.sharding.name}")
        if options.replace and b"ironkv-undo" in contents.aux:
            confirm_undo(cluster.access, contents.aux, options)
        if isinstance(contents, ArchiveReading) and contents.drops_writes:
            confirm(options, "Keep the rescued data instead of the later writes that are listed above?")
        began = time.monotonic()
        todo = Import(cluster, replace=options.replace or options.flush)
        try:
            with interruptible_by_signals(), output.progress(options.quiet) as report:
                items = _selected(options, contents, items, report, lambda: todo.keys)
                catalog, problems = _send(options, cluster, todo, contents, items, catalog)
        except BaseException as error:
            if options.flush:
                is_interrupted = isinstance(error, KeyboardInterrupt)
                advice = "Run" if is_interrupted else "Correct the error below, and then run"
                print(
                    f"the restore {'was interrupted' if is_interrupted else 'has failed'}, so the cluster "
                    f"may have only a part of its data. Keep the clients stopped. {advice} the same command "
                    "again",
                    file=sys.stderr,
                )
            elif todo.keys:
                print(
                    f"{todo.keys:,} keys are in the cluster. Run the same command again to resume",
                    file=sys.stderr,
                )
            raise
    _report(options, todo, contents, catalog, skipped, time.monotonic() - began)
    for problem in problems:
        print(problem, file=sys.stderr)
    return 1 if todo.different or problems else 0


def _without_feed_streams(cluster: ClusterClient, items: Iterable[file.RdbKey]) -> Iterator[file.RdbKey]:
    """Yield the keys to import, except for streams to which a change feed of the cluster is writing.

    Overwriting such a stream would delete change records that nobody has read yet, including the records of
    the keys that were just imported. Raises ErrorReply or OSError.
    """

    def streams(near: bytes | None) -> set[tuple[int, bytes]]:
        try:
            return {(feed.db, feed.stream) for feed in list_feeds(cluster, near=near)}
        except ErrorReply as error:
            if error.code != "NOPERM":  # a user who may only write keys can still import them
                raise
            return set()

    is_sharded = False
    with contextlib.suppress(Refused):  # the user may not run INFO
        is_sharded = index_copy.is_sharded(cluster)
    known = streams(None)
    for item in items:
        if is_sharded and type(item.value) is Stream:  # each shard has its own feeds
            known = streams(item.key)
        if known and (item.db, item.key) in known:
            output.note(f"left out db{item.db} {output.shown(item.key)}, because a change feed writes to it")
        else:
            yield item


def _send(
    options: argparse.Namespace,
    cluster: ClusterClient,
    todo: Import,
    contents: Contents,
    items: Iterable[file.RdbKey],
    catalog: IndexCatalog,
) -> tuple[IndexCatalog, list[str]]:
    """Write the file's contents to the cluster. Return the indexes, and messages about what has failed."""
    if options.flush:
        backup_import.flush(cluster)
    evictions = EvictionWatch(cluster)
    for item in _without_feed_streams(cluster, items) if options.replace else items:
        todo.add(item)
    todo.flush()
    if todo.too_large.count:
        raise Refused(str(todo.too_large))
    problems = []
    if not _is_partial(options):
        todo.load(contents.libraries)
        if isinstance(contents, BackupReading):
            problems += backup_import.create_feeds(cluster, contents.feeds)
    catalog = _with_saved_aliases(catalog, contents)
    if different := index_copy.create(cluster, catalog, replace=options.replace):
        names = index_copy.listed(different)
        problems.append(
            f"these search indexes already exist with other definitions: {names} (--replace overwrites them)"
        )
    if evictions.has_evicted():
        problems.append(
            "the cluster has evicted keys during the import, so some keys of the file may be missing: raise "
            "maxmemory, and repeat the command"
        )
    return catalog, problems


def _into_directories(options: argparse.Namespace) -> int:
    """Create the data directories of a new cluster that contains the file's keys."""
    began = time.monotonic()
    nodes: dict[str, Path] = options.into
    machine = StateMachine()
    expired = 0
    large = LargeDocuments()
    default_limit = WriteLimits().json_document_bytes
    skipped = Skipped()
    machine.keyspace.advance(time.time_ns() // 1_000_000)
    with output.progress(options.quiet) as report, _opened(options, skipped, report) as contents:
        catalog = _catalog(options, contents)
        items = _begin_reading(contents)
        for item in _selected(
            options, contents, items, report, lambda: sum(map(len, machine.keyspace.used()))
        ):
            if item.deadline_ms is not None and item.deadline_ms <= machine.keyspace.stamp_ms:
                expired += 1
            else:
                machine.keyspace.database(item.db).restore(item.key, item.value, item.deadline_ms)
                large.add_if_above(default_limit, item.db, item.key, item.value)
    if large.count:  # the new nodes have no settings yet, and load a document of any size
        print(f"warning: {large}, or these documents cannot grow", file=sys.stderr)
    try:
        load_libraries(machine, () if _is_partial(options) else contents.libraries)
    except CommandError as error:
        raise Refused(f"a function library cannot be loaded: {error}") from None
    catalog = _with_saved_aliases(catalog, contents)
    machine.keyspace.tables.replace(INDEXES, catalog)
    machine.skip(1)
    with output.progress(options.quiet) as report:
        name = options.cluster or CLUSTER
        manifest = build(machine, 1, nodes, name, report, founders(nodes), options.file)
    seconds = round(time.monotonic() - began, 3)
    passed_over = _passed_over(contents, catalog)
    if options.json:
        counts = {"written": manifest.keys, "expired": expired, "skipped": skipped.count}
        counts["indexes"] = len(catalog.definitions)
        print(json.dumps(counts | {"passed_over": passed_over, "seconds": seconds}))
    else:
        print(f"{manifest.keys:,} keys in {', '.join(map(str, nodes.values()))}, in {seconds:.1f} s")
        _report_indexes(catalog, is_from_server=options.indexes_from is not None)
        for each in passed_over:
            print(f"skipped: {each}")
    return 0


def _passed_over(contents: Contents, catalog: IndexCatalog) -> list[str]:
    """Describe what the file has and the cluster lacks, other than whole keys."""
    found = [*(f"data of the module {name}" for name in contents.modules), *sorted(contents.dropped)]
    if isinstance(contents, AppendOnlyReading) and contents.incomplete_bytes:
        found.append(f"an incomplete command of {contents.incomplete_bytes} bytes at the end")
    return [*found, *_indexes_left_out(contents, catalog)]


def _indexes_left_out(contents: Contents, catalog: IndexCatalog) -> Iterator[str]:
    """Describe the search indexes and aliases of the file that `catalog` lacks."""
    saved = contents.indexes
    if not saved.aliases_by_name and saved.number > len(catalog.definitions):
        count = index_copy.counted(saved.number - len(catalog.definitions))
        yield f"{count} of unknown name (see --indexes-from)"
    for name, aliases in saved.aliases_by_name.items():
        if name not in catalog.definitions:
            yield f"the search index {quoted(name)} (see --indexes-from)"
        for alias in aliases:
            if alias not in catalog.aliases:
                yield f"the alias {quoted(alias)} of {quoted(name)}"


def _report_indexes(catalog: IndexCatalog, *, is_from_server: bool) -> None:
    if catalog.definitions:
        print(index_copy.summary(catalog.definitions, catalog.aliases))
        if is_from_server:
            print(index_copy.NOT_COPIED)


def _report(
    options: argparse.Namespace,
    done: Import,
    contents: Contents,
    catalog: IndexCatalog,
    skipped: Skipped,
    seconds: float,
) -> None:
    passed_over = _passed_over(contents, catalog)
    if options.json:
        document = {
            "written": done.written,
            "libraries": done.libraries,
            "indexes": len(catalog.definitions),
            "there_already": done.there_already,
            "different": done.different,
            "different_keys": [each.as_json() for each in done.different_keys],
            "different_libraries": done.different_libraries,
            "expired": done.expired,
            "empty": contents.empty_keys,
            "skipped": skipped.count,
            "passed_over": passed_over,
            "bytes": contents.offset,
            "seconds": round(seconds, 3),
            "redis_version": contents.aux.get(b"redis-ver", b"").decode(errors="replace"),
        }
        print(json.dumps(document))
        return
    written = output.counted(done.written, "key")
    if done.libraries:
        written += f" and {output.counted(done.libraries, 'function library', 'function libraries')}"
    print(f"{written} written in {seconds:.1f} s")
    _report_indexes(catalog, is_from_server=options.indexes_from is not None)
    if isinstance(contents, BackupReading) and contents.feeds and not _is_partial(options):
        print(f"change feeds: {', '.join(quoted(rule.stream) for rule in contents.feeds)}")
    what = "keys or libraries" if contents.libraries else "keys"
    if done.there_already:
        print(f"{done.there_already:,} {what} already existed with the same values")
    if done.expired:
        deleted = ", so the cluster's keys of the same names were deleted" if options.replace else ""
        print(f"{done.expired:,} keys had expired{deleted}")
    if contents.empty_keys:
        print(f"{contents.empty_keys:,} keys without elements were skipped, as in Redis")
    if skipped.count:
        print(f"{skipped.count:,} keys were skipped, because IronKV does not have their type")
    if done.different:
        print(
            f"{what} that already exist with other values, and were not changed: {done.different:,} "
            "(--replace overwrites them)",
            flush=True,
        )
        print_names(done.different_keys)
        for name in done.different_libraries:
            print(f"  the function library {name}", file=sys.stderr)
    for each in passed_over:
        print(f"skipped: {each}")


def run(options: argparse.Namespace) -> int:
    """Run the import and return the exit status. Raises Refused, Corrupt, OSError."""
    if "url" in options and options.url.database:
        raise WrongUsage(
            "-u must not name a database: each key is imported into the database that it has in the file"
        )
    # If these two options were ignored, the import would overwrite more than the user has asked for.
    if "key" in options and not connection_options.with_environment(options).cert:
        raise WrongUsage("--key is the private key for --cert: to import only some keys, use --keys")
    if options.cluster and not options.into:
        raise WrongUsage("--cluster needs --into: to choose a running cluster, use -h and -p")
    if options.flush and _is_partial(options):
        raise WrongUsage("--flush deletes all keys, so it cannot be combined with --keys or --db")
    if options.flush and options.into:
        raise WrongUsage("--flush empties a running cluster, so it cannot be combined with --into")
    is_archive = isinstance(options.file, str)
    if is_archive and options.into:
        raise WrongUsage("--into needs a file of Redis: use `ironkv restore` for an archive")
    if is_archive and options.flush and options.at is None:
        # Otherwise, the second attempt of an interrupted restore would restore the emptied cluster.
        raise WrongUsage(
            "--flush needs --at, because the archive may record the restore itself: `ironkv archive list` "
            "shows the last entry. To undo a command with --without, use --replace instead of --flush"
        )
    if not is_archive and (options.at is not None or options.without or options.history):
        raise WrongUsage(
            "--at, --without and --history need the URL of an archive: for a data directory, give them to "
            "`ironkv export`, and import its file"
        )
    try:
        return _into_directories(options) if options.into else _into_cluster(options)
    except Unsupported as error:
        raise Refused(f"{error} (--skip-unknown imports the other keys)") from None
    except ValueError as error:
        raise Corrupt(str(error)) from error
