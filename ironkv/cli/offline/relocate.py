"""`ironkv relocate`: declares that a stopped node's cluster has moved to the addresses of its settings."""

from __future__ import annotations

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

EPILOG = """\
example:
  ironkv relocate /etc/ironkv/node1.toml

Run it for each node, with the arguments, the environment and the working directory of `ironkv serve`. \
`cluster.nodes` must name every member at its new address. The node then dials only these addresses, until a \
leader has logged them. No entry, member, term or vote changes.

With this command you declare that the nodes at the old addresses are stopped for good. Never run it on a \
copy of a cluster that still runs: `ironkv recover` makes a cluster of its own from a copy."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.usage = "%(prog)s [FILE] [--DIRECTIVE VALUE ...] [--json]"
    parser.description = (
        "Let a stopped node continue after most or all addresses of its cluster have changed."
    )
    parser.epilog = EPILOG
    parser.add_argument("file", nargs="?", metavar="FILE", help="the node's settings, and any flags")
    arguments.add_json(parser)


def run(options: argparse.Namespace) -> int:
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
        raise Refused("these are the settings of a single server, which can start at any address")
    directory = Path(settings.node.data_dir)
    if not directory.exists():
        raise Refused(
            f"{directory.absolute()} does not exist. Run this in the working directory of the node, or add "
            "--dir. A node that has lost its data needs no relocation"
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
    """Write the declaration for a node whose log has `members`, and return their new addresses.

    Raises Refused if the settings lack a member, and OSError.
    """
    new = {node.id: Address(node.host, node.port, node.cluster_port) for node in settings.cluster.nodes}
    if lacking := sorted(members.everybody - new.keys()):
        raise Refused(
            f"cluster.nodes lacks {', '.join(lacking)}, so nothing was changed. Add every member with its "
            "new address. Give an unused address to one that is dead, or was removed while this node was down"
        )
    write_relocation(Path(settings.node.data_dir), RelocationRecord(new[settings.node.id], members.addresses))
    return {name: new[name] for name in sorted(members.everybody)}


def _must_belong_to(node: OfflineNode, settings: Settings) -> None:
    for key, value in (("node", settings.node.id), ("cluster", settings.cluster.name)):
        if (found := node.identity.get(key)) != value:
            raise Refused(f"{node.path} belongs to {key} {found!r}, but the settings are of {key} {value!r}")


def _newest_members(node: OfflineNode) -> Configuration:
    """Return the configuration in force, which need not be committed. This loads no keys."""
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
