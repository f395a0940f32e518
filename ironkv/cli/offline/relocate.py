"""`ironkv relocate`: record in a stopped node's directory that its cluster has moved to new addresses.

The addresses of the members are stored in the Raft log, and changing them needs a leader. If most nodes move
at the same time, they look for each other at the old addresses, and cannot elect a leader. A node does not
simply trust the new addresses in its settings, because it might have been started from a copy of the disks,
while the original cluster is still running. There would then be two clusters with the same identity. With
this command, the operator confirms that the old nodes are gone. `members.relocation` does the rest at the
next start.
"""

import argparse
import os
from pathlib import Path

from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.config.settings import ConfigError, Settings
from ironkv.config.sources import load_here
from ironkv.raft.configuration import Address, Configuration
from ironkv.raft.messages import EntryKind
from ironkv.storage.relocation_record import RelocationRecord, write_relocation
from ironkv.system.file_status import exists

EPILOG = """\
example:
  ironkv relocate /etc/ironkv/node1.toml

Run this command for each node, with the same arguments, environment and working directory as the node's
`ironkv serve`. `cluster.nodes` must list every member at its new address. The node then connects only to
these addresses, until a leader has stored them in the log. The command changes neither the data nor the
set of members.

By running this command, you declare that the nodes at the old addresses are stopped permanently. Never run
it on a copy of a cluster that is still running. To turn a copy into a separate cluster, use `ironkv
recover`."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.usage = "%(prog)s [FILE] [--DIRECTIVE VALUE ...] [--json]"
    parser.description = (
        "Tell a stopped node that most or all nodes of its cluster have moved to new addresses."
    )
    parser.epilog = EPILOG
    parser.add_argument(
        "file",
        nargs="?",
        metavar="FILE",
        help="the node's configuration file, followed by any flags of `ironkv serve`",
    )
    arguments.add_json(parser)


def run(options: argparse.Namespace) -> int:
    """Run `ironkv relocate` with the unparsed `options.words`, and return the exit status."""
    words: list[str] = options.words
    if {"--help", "-h", "--version"} & {*words}:
        parser = arguments.CommandLineParser(options.program)
        add_arguments(parser)
        parser.parse_words(words)
    try:
        settings = load_here([word for word in words if word != "--json"], os.environ)
    except ConfigError as error:
        return error.report(options.program)
    if not settings.cluster.enabled:
        raise Refused(
            "these settings belong to a single server, which can start at any address without `ironkv "
            "relocate`"
        )
    directory = Path(settings.node.data_dir)
    if not exists(directory):
        raise Refused(
            f"{directory.absolute()} does not exist. Run this command in the working directory of the node, "
            "or add --dir. A node that has lost its data needs no relocation"
        )
    with OfflineNode(directory) as node:
        node.must_be_owner()
        _must_belong_to(node, settings)
        addresses = declare(settings, _newest_members(node))
    if "--json" in words:
        output.as_json({"addresses": {name: where._asdict() for name, where in addresses.items()}})
        return 0
    for name, where in addresses.items():
        output.line(f"{name}  {where.host}:{where.port}, cluster port {where.cluster_port}")
    output.line(
        f"{settings.node.id} will use these addresses. Start it, and do the same for each other node."
    )
    return 0


def declare(settings: Settings, members: Configuration) -> dict[str, Address]:
    """Write the relocation record into the node's directory, and return the new address of each member.

    `members` is the latest configuration in the node's log. Raises Refused if `cluster.nodes` does not list
    one of these members, and OSError.
    """
    new = {node.id: Address(node.host, node.port, node.cluster_port) for node in settings.cluster.nodes}
    if lacking := sorted(members.everybody - new.keys()):
        raise Refused(
            f"cluster.nodes is missing {', '.join(lacking)}, so nothing was changed. List every member with "
            "its new address. If a member is dead, or was removed while this node was down, give it an "
            "unused address"
        )
    write_relocation(Path(settings.node.data_dir), RelocationRecord(new[settings.node.id], members.addresses))
    return {name: new[name] for name in sorted(members.everybody)}


def _must_belong_to(node: OfflineNode, settings: Settings) -> None:
    """Raise Refused unless the directory has the node id and the cluster name of the settings."""
    for key, value in (("node", settings.node.id), ("cluster", settings.cluster.name)):
        if (found := node.identity.get(key)) != value:
            raise Refused(
                f"{node.path} belongs to {key} {found!r}, but the settings are for {key} {value!r}. Give "
                "the settings file of this node, or correct --dir"
            )


def _newest_members(node: OfflineNode) -> Configuration:
    """Return the latest configuration in the log, which Raft uses even if it is not committed yet."""
    members = node.first
    after = 0
    if node.manifests:
        newest = node.manifests[-1]
        after = newest.index
        if newest.membership[0]:
            members = newest.membership[1]
    for entry in node.entries(after + 1):
        if entry.kind is EntryKind.CONFIG:
            members = Configuration.decode(entry.data)
    return members
