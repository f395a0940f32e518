"""`ironkv restore`: creates the data directories of a new cluster from a backup file or an archive.

The data comes from a snapshot, plus optionally the Raft log entries after it. Those entries come from the
archive, or from the log (the *journal*) of a stopped node. This module has the command line, and plans the
restore of a single log. `restore_shards` plans the restore of all shards of a cluster, and `restore_steps`
does the work for both.
"""

import argparse
import shlex
import sys
from collections.abc import Mapping
from contextlib import ExitStack, nullcontext
from functools import partial
from pathlib import Path

from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.offline import reset_time
from ironkv.cli.offline.create import must_be_empty
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.offline.data_source import note_understood
from ironkv.cli.output import Report, as_json, counted, line
from ironkv.modules.archive.cli import backups, restore_shards
from ironkv.modules.archive.cli.restore_steps import (
    Limit,
    NewShard,
    ReplaySection,
    WrittenShard,
    drop_users,
    end_migration,
    limit_at,
    print_kept_users,
    replay,
    sections_of_archive,
    with_journal,
    write_shards,
)
from ironkv.modules.archive.store import shard_histories
from ironkv.modules.archive.store.histories import History
from ironkv.modules.shards.cli import one_shard
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.tables.views import NO_EXPIRY_MS

IN_PLACE = "To restore into a running cluster, use `ironkv import FILE --flush`"
EPILOG = """\
examples:
  ironkv restore monday.backup --cluster shop2 --into a=data/a --into b=data/b --into c=data/c
  ironkv restore s3://backups/shop --cluster shop2 --into a=data/a --at 2026-11-23T10:15:00Z
  ironkv restore monday.backup --cluster shop2 --into a=data/a --journal old/a --at 2026-11-23T10:15:00Z

A restore creates the data directories of a new cluster. That cluster needs a new name, so that no node of the
old cluster can join it. Start the nodes with this `cluster.name`, and with the ids that you gave to --into.
With a single --into, the node runs alone. To restore into a running cluster, use `ironkv import --flush`.

When the new nodes start, the users in their settings replace those of the same names in the backup. Users
that were made with ACL SETUSER stay as they were at that time, and so do all users if the settings name none.
The command lists them, and --drop-users leaves them out.

An archive is restored up to its newest write, or up to the log entry or time in --at. To go beyond a backup
file, give the data directory of a stopped node as --journal. The node's later log entries are then replayed,
up to --at. An --at after the node's last entry is refused.

The new cluster can keep the URL of the archive. It uploads to a new folder there, called a history. A restore
uses the history that was in use last, or at the time in --at. If two clusters ran at the same time, the
command lists their histories, and you choose one with --history.

All shards of a sharded cluster are restored together: from the folder that `ironkv backup` wrote, from an
archive, or from a folder with a backup file or a stopped node's data directory for each shard. --into then
has the form SHARD/ID=DIR, and each node of the first shard needs --address. The new shards are named NAME-1,
NAME-2 and so on. With --same-name, they keep their names."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    parser.add_argument(
        "file",
        type=arguments.or_url(arguments.path_or_stream),
        metavar="FILE|URL",
        help="a backup from `ironkv backup`, - for standard input, or the URL of an archive",
    )
    parser.add_argument(
        "--into", action=arguments.NodeDirectories, metavar="ID=DIR",
        help="a node and the data directory to create; required, and repeated for each node",
    )  # fmt: skip
    parser.add_argument(
        "--cluster", type=arguments.name, metavar="NAME", help="name of the new cluster; required"
    )
    parser.add_argument(
        "--same-name", action="store_true", help="allow the new cluster to have the same name as the old one"
    )
    parser.add_argument(
        "--joinable", action="store_true", help="with one --into: make a cluster that other nodes can join"
    )
    parser.add_argument(
        "--journal",
        type=arguments.path,
        metavar="DIR",
        help="data directory of a stopped node, whose log entries are replayed on top of the backup",
    )
    parser.add_argument(
        "--at",
        type=arguments.index_or_time,
        metavar="INDEX|TIME",
        help="with a URL or --journal: restore up to this log entry or time",
    )
    parser.add_argument(
        "--address", type=restore_shards.address, action="append", default=[],
        metavar="SHARD/ID=HOST:PORT:CLUSTER_PORT",
        help="when restoring all shards: the address on which a new node will listen",
    )  # fmt: skip
    parser.add_argument(
        "--accept-loss", action="store_true",
        help="leave out a write that fails in the replay, and when restoring shards, use older data if a "
        "shard or its newest history is missing",
    )  # fmt: skip
    parser.add_argument(
        "--history", action="append", default=[], metavar="ID",
        help="with a URL: the history to restore, if several are possible; may be repeated for other shards",
    )  # fmt: skip
    parser.add_argument(
        "--drop-users", action="store_true",
        help="leave out the users and passwords of the backup, as for a copy for staging",
    )  # fmt: skip
    reset_time.add_option(parser)
    arguments.add_identities(parser)
    arguments.add_json(parser)
    arguments.add_quiet(parser)
    one_shard.add_options(parser)


def run(options: argparse.Namespace) -> int:
    if not (options.into and options.cluster):
        raise WrongUsage(f"--into and --cluster are required, because this creates a new cluster. {IN_PLACE}")
    is_archive = isinstance(options.file, str)
    if is_archive and options.journal:
        raise WrongUsage("--journal works only with a backup file: an archive already contains the log")
    if options.at is not None and not (is_archive or options.journal):
        raise WrongUsage(
            "--at needs --journal or an archive: a backup file contains the data of only one moment"
        )
    if options.drop_users and options.rejoin:
        raise WrongUsage("--drop-users does not work with --rejoin, because all shards have the same users")
    if options.history and not is_archive:
        raise WrongUsage("--history works only with the URL of an archive")
    try:
        must_be_empty(options.into)
    except FileExistsError as error:
        raise FileExistsError(f"{error}. {IN_PLACE}") from None
    limit = limit_at(options.at)
    if restore_shards.is_wanted(options):
        return restore_shards.run(options, limit)
    with ExitStack() as stack:
        shard = _plan(options, _read_log(options, limit, stack))
        report = stack.enter_context(output.progress(options.quiet))
        (written,) = write_shards([shard], report, accept_loss=options.accept_loss)
    if options.at is not None and not options.quiet:
        note_understood("--at", options.at, written.manifest.index, written.manifest.stamp_ms)
    _print(options, shard, written)
    return 0


def _read_log(options: argparse.Namespace, limit: Limit, stack: ExitStack) -> ReplaySection:
    """Open the backup or the archive of one shard, and the journal. Raises Refused, FatalError, OSError."""
    keys = backups.identities(options)
    if isinstance(options.file, str):
        history = backups.chosen_history(options, options.file, keys, *limit)
        if options.rejoin:
            history = _history_of_shard(options, history, limit.time_ms)
        section = sections_of_archive(history.archive, history.catalog, limit)[-1]
        for problem in history.catalog.problems():  # none of them concerns this point
            print(f"{options.program}: warning: {arguments.one_line(problem)}", file=sys.stderr)
    else:
        section = ReplaySection(partial(backups.opened, options.file, keys))
    # The header is needed now, and standard input cannot be opened a second time.
    assert callable(section.start)
    backup = stack.enter_context(section.start())
    section = section._replace(start=lambda: nullcontext(backup))
    if backup.header.cluster == options.cluster and not (options.same_name or options.rejoin):
        raise Refused(
            f"the old cluster is also named {options.cluster!r}, so its nodes could join the new one: choose "
            "another name, or add --same-name if the old cluster is gone"
        )
    if options.journal:
        node = stack.enter_context(OfflineNode(options.journal))
        return with_journal(section, backup.header, node, limit, options.program)
    return section


def _history_of_shard(options: argparse.Namespace, named: History, at_ms: int) -> History:
    """Return the folder from which a shard rejoins. `named` is the history at the URL that was given.

    That URL is the archive's main one, or that of one of the shard's folders.
    """
    folders = [
        shard_histories.Folder(each.archive, each.catalog)
        for each in named.shards
        if each.name == options.cluster and each.catalog.ranges
    ]
    if not folders:
        return named
    chosen = History(*shard_histories.in_use(folders, at_ms))
    if not options.quiet:
        print(f"restoring {chosen.archive.bucket.url}", file=sys.stderr)
    return chosen


def _plan(options: argparse.Namespace, section: ReplaySection) -> NewShard:
    """Return the plan for restoring one log. For a shard's log, --rejoin or --unsharded must say how."""
    changes_state = options.rejoin or options.unsharded or options.reset_time or options.drop_users
    if not (changes_state or _may_be_in_migration(section)):
        refuse_shard = partial(one_shard.check, options=options)
        return NewShard(options.cluster, options.into, section, None, options.joinable, refuse_shard)

    def adapted(report: Report) -> tuple[StateMachine, int]:
        machine, term = replay(section, report)
        end_migration(machine.keyspace, options.program)
        # A backup file or the option --at selects older data on purpose, so it needs no --accept-loss.
        wants_newest = isinstance(options.file, str) and options.at is None and not options.accept_loss
        one_shard.adapt(machine.keyspace, options, wants_newest=wants_newest)
        if options.reset_time:
            reset_time.apply(machine.keyspace)
        if options.drop_users:
            drop_users(machine.keyspace)
        one_shard.begin_history(machine.keyspace, options)
        return machine, term

    return NewShard(options.cluster, options.into, section, adapted, options.joinable or options.rejoin)


def _may_be_in_migration(section: ReplaySection) -> bool:
    """Return whether the data to restore may be from a time when the cluster was migrating from Redis.

    `section` is a backup plus any later log entries. During a migration, the data's timestamp is fixed at
    `NO_EXPIRY_MS`. So the result is False for a backup that has a real timestamp and no later entries. The
    caller can then copy the backup without decoding its keys.
    """
    assert callable(section.start)
    with section.start() as backup:
        return section.last > section.first or backup.header.manifest.stamp_ms <= NO_EXPIRY_MS


def _print(options: argparse.Namespace, shard: NewShard, written: WrittenShard) -> None:
    manifest = written.manifest
    if options.json:
        directories = {name: str(path) for name, path in shard.nodes.items()}
        as_json(
            {
                "index": manifest.index,
                "digest": manifest.digest.hex(),
                "directories": directories,
                "kept_users": written.users,
                "kept_settings_users": written.settings_users,
            }
        )
        return
    names = ", ".join(f"{name} in {path}" for name, path in shard.nodes.items())
    line(f"cluster {shard.name}: {names}; entry {manifest.index:,}, {counted(manifest.keys, 'key')}")
    line(f"state {manifest.digest.hex()}")
    print_kept_users(written.users, written.settings_users)
    line(_next_step(shard.name, shard.nodes, shard.joinable))


def _next_step(cluster: str, nodes: Mapping[str, Path], joinable: bool) -> str:
    """Return instructions for starting the new nodes, which need the right node ID and cluster name."""
    if len(nodes) > 1 or joinable:
        return (
            "To start the nodes, put each directory in the place of its node's data directory, "
            f'and set cluster.name = "{cluster}" in their settings.'
        )
    ((name, path),) = nodes.items()
    words = ["ironkv", "serve", "--dir", str(path), "--node-id", name, "--cluster.name", cluster]
    return f"To start the server: {shlex.join(words)}"
