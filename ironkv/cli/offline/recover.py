"""`ironkv recover`: create a new single-node cluster after the old cluster has lost its majority for good.

The tool applies the whole log of a surviving node, including the last entries that are not known to be
committed, because their clients may have received OK. It writes the result as a snapshot into a new directory
(`create`). The old directory stays unchanged. The new cluster has another identity, so that nodes of the old
cluster cannot join it with their old data.
"""

import argparse
import shlex
from pathlib import Path
from typing import Final, Protocol

from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.offline import reset_time
from ironkv.cli.offline.create import build, founders, must_be_empty
from ironkv.cli.offline.data_source import must_have_all_writes
from ironkv.cli.offline.salvage import CONSEQUENCES, SalvagedNode, open_node
from ironkv.cli.output import as_json, line
from ironkv.config.cluster_values import ADOPTED_FILE
from ironkv.hooks.registry import provided
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.storage.directory import replacing

EPILOG = """\
examples:
  ironkv recover data/node3 --into data/node3-new --cluster shop2 --dry-run     # only show the result
  ironkv recover data/node3 --into data/node3-new --cluster shop2

Use this tool only when a majority of the nodes is lost permanently. Writes that only the lost nodes had
are lost, so bring a majority back instead if you can. Writes in this directory that were never
acknowledged will take effect.

If several nodes remain, compare them with `ironkv dump DIR`. Choose the one with the highest "last term",
and among equal terms the one with the highest "last entry". Do not simply choose the longest log: if its
last term is older, it can be missing acknowledged writes.

The tool refuses a damaged directory. If you have no better one, `--accept-loss` saves the intact parts of
the snapshot, and the log up to the first damaged entry. The tool then lists the hash slots and entries
that are lost.

The old directory is not changed. The new cluster needs a new name, so that no node of the old cluster can
join it by mistake. The tool prints the flags that you must add to the node's `ironkv serve` command. Once
the node is running, add new nodes with `--join`. If the directory belonged to a single server, the result
is a single server again.

With `--reset-time`, the tool also repairs a cluster clock that is far ahead because the clocks of the
machines were once wrong. Stop all nodes of the cluster first.

To recover a shard, keep the shard's name, and add `--rejoin` with the address of a node of another shard."""


class RecoveryStep(Protocol):
    """The hook through which a module, such as shards, takes part in a recovery (`Module.recovery_steps`)."""

    def add_options(self, parser: argparse.ArgumentParser) -> None:
        """Add the module's options to those of `ironkv recover`."""

    def adapt(self, keyspace: Keyspace, options: argparse.Namespace) -> None:
        """Adjust the state in memory. This also runs in a dry run, before confirmation. Raises Refused."""

    def begin_history(self, keyspace: Keyspace, options: argparse.Namespace) -> None:
        """Do the work that cannot be undone, such as telling other shards. This runs after confirmation."""


_STEPS: Final[list[RecoveryStep]] = provided(lambda module: module.recovery_steps)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Create a new single-node cluster from the data directory of a surviving node, after the old "
        "cluster has lost its majority."
    )
    parser.epilog = EPILOG
    arguments.add_directory(parser)
    parser.add_argument(
        "--into", type=arguments.path, required=True, metavar="NEW", help="data directory to create"
    )
    parser.add_argument(
        "--cluster", type=arguments.name, required=True, metavar="NAME", help="name of the new cluster"
    )
    parser.add_argument(
        "--accept-loss",
        action="store_true",
        help="read a damaged directory, and save the data that is still intact",
    )
    reset_time.add_option(parser)
    parser.add_argument("-y", "--yes", action="store_true", help="do not ask for confirmation")
    parser.add_argument(
        "--dry-run", action="store_true", help="show what would be done, without changing anything"
    )
    arguments.add_json(parser)
    arguments.add_quiet(parser)
    for step in _STEPS:
        step.add_options(parser)


def run(options: argparse.Namespace) -> int:
    """Run `ironkv recover`: show what the new cluster would hold, ask for confirmation, and create it."""
    if options.json and not (options.yes or options.dry_run):
        raise WrongUsage("--json cannot ask for confirmation: add --yes or --dry-run")
    into: Path = options.into
    must_be_empty({"": into})
    node = open_node(options.directory, accept_loss=options.accept_loss)
    with node:
        name = str(node.identity["node"])
        old = node.identity.get("cluster")
        is_member = bool(node.first.voters)
        if old == options.cluster and not options.rejoin:
            raise Refused(
                f"the old cluster is also named {old!r}, and the two clusters could be confused: choose "
                "another name with --cluster"
            )
        node.must_be_complete()
        with output.progress(options.quiet) as report:
            machine = node.state(node.last, report)
        if not options.accept_loss:
            must_have_all_writes(machine, "add --accept-loss")
        if not node.last:
            raise Refused(
                f"{options.directory} holds no entries that can be used, so no cluster was created. Use the "
                "directory of another node, or restore a backup"
            )
        losses = {}
        if isinstance(node, SalvagedNode):
            node.must_have_tables()
            losses = node.losses()
        was_shard = machine.keyspace.slot_ownership is not None
        for step in _STEPS:
            step.adapt(machine.keyspace, options)
        members = sorted(machine.membership[1].everybody - {name})
        facts = {
            "node": name, "cluster": options.cluster, "old cluster": old, "other nodes": members,
            "last entry": node.last, "last term": node.last_term,
            "unconfirmed entries": max(node.last - node.committed, 0),
            "keys": sum(len(database) for database in machine.keyspace.used()),
        }  # fmt: skip
        facts |= losses
        if options.reset_time:
            facts["seconds set back"] = _reset_time(machine.keyspace)
        _print(options, facts)
        if losses:
            output.warn(CONSEQUENCES)
        if options.dry_run:
            return 0
        if not (options.yes or _agreed(options.cluster)):
            raise Refused("not confirmed, so nothing was created (--yes skips the question)")
        for step in _STEPS:
            step.begin_history(machine.keyspace, options)
        alone = founders({name: into}, machine.keyspace.slot_ownership, joinable=is_member)
        with output.progress(options.quiet) as report:
            manifest = build(
                machine, node.last_term, {name: into}, options.cluster, report, alone, source=node.ancestry()
            )
    _copy_adopted_settings(options.directory, into)
    flags = ["--dir", str(into.absolute()), "--cluster.name", options.cluster]
    if was_shard and machine.keyspace.slot_ownership is None:
        flags += ["--cluster.sharded", "no"]
    if options.json:
        as_json({**facts, "directory": str(into), "digest": manifest.digest.hex(), "flags": flags})
    else:
        line(f"created cluster {options.cluster}: {name} in {into}; data digest {manifest.digest.hex()}")
        line(f"Next, start {name} with its usual `ironkv serve` command, and from now on add these flags:")
        line(f"  {shlex.join(flags)}")
        line(
            "The systemd unit allows no other directory. Under systemd, move the new directory to the path "
            "of the old one instead, and put the other flags' values into the settings file."
        )
    return 0


def _copy_adopted_settings(old: Path, new: Path) -> None:
    """Copy the record without which a line of the files that is older than a CONFIG SET counts as an edit."""
    try:
        record = (old / ADOPTED_FILE).read_bytes()
    except OSError:  # a node runs without the file, and the old disk may be damaged
        return
    with replacing(new / ADOPTED_FILE) as out:
        out.write(record)


def _reset_time(keyspace: Keyspace) -> float:
    """Set the cluster clock back, and return the change in seconds. Raises Refused if it is not ahead."""
    by_ms = reset_time.apply(keyspace)
    if not by_ms:
        raise Refused(
            "the time of the last log entry is not ahead of this machine's clock, so there is nothing to "
            "reset. If this machine's clock is correct, you need no new cluster: stop all nodes, and then "
            "start them again"
        )
    return by_ms / 1000


def _print(options: argparse.Namespace, facts: dict[str, object]) -> None:
    if options.json:
        if options.dry_run:
            as_json(facts)
        return
    for name, value in facts.items():
        if value != []:
            line(f"{name:>19}  {', '.join(value) if isinstance(value, list) else value}")
    if facts["other nodes"]:
        line(
            "Entries that only the other nodes hold are lost. Unconfirmed entries become committed. So "
            "writes in this node's log take effect even if they were never acknowledged."
        )


def _agreed(cluster: str) -> bool:
    """Return whether the user confirms by typing the new cluster's name."""
    try:
        return input(f"Type the new cluster's name ({cluster}) to continue: ").strip() == cluster
    except EOFError:
        return False
