"""`ironkv config get` and `ironkv config set`: the settings of a running cluster."""

import argparse
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

from ironkv.admin.client.connection import ErrorReply
from ironkv.admin.client.endpoints import choose_endpoint
from ironkv.admin.diagnosis.node_status import NodeStatus, leader_of
from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.online.connection_options import add_options, endpoints_from
from ironkv.cli.online.shard_queries import read_cluster
from ironkv.config.cluster_values import PASSWORD
from ironkv.config.parameters import ALIASES, OutputBufferLimits, Setting
from ironkv.state.commands.admin.config_parameters import PARAMETERS, Password, Threshold
from ironkv.state.tables.feature_level import CLUSTER_SETTINGS

SOURCES: Final = {
    "command": "CONFIG SET",
    "files": "files of the majority",
    "node": "file of the node",
    "node_command": "CONFIG SET on the node",
    "override": "override",
    "user": "user `default`",
}
"""Words for the sources that INFO reports as `settings_from_SOURCE`."""
_NAMES: Final = {
    PASSWORD: "requirepass",
    **dict.fromkeys(OutputBufferLimits.PUBSUB, "client-output-buffer-limit"),
    **{each.key: name for name, each in reversed(PARAMETERS.items()) if isinstance(each, Setting)},
}
"""Names of CONFIG GET by `section.key`."""


class _Shown(NamedTuple):
    name: str
    value: str
    source: str


def add_commands(commands: arguments.Commands) -> None:
    getting = arguments.add_command(
        commands, "get", "Show the settings of a running cluster, and where each value comes from", _get
    )
    getting.add_argument(
        "names",
        nargs="*",
        metavar="NAME",
        help="a name of CONFIG GET, or a pattern such as 'maxmemory*' (default: the settings of the cluster)",
    )
    setting = arguments.add_command(
        commands, "set", "Change settings on all nodes of a running cluster", _set
    )
    setting.epilog = (
        "A setting of the cluster, such as maxmemory, is replicated, and survives restarts. A setting of a "
        "node, such as loglevel, changes on each running node until that node restarts. With shards, all "
        "shards get the change."
    )
    setting.add_argument("pairs", nargs="+", metavar="NAME VALUE", help="as for CONFIG SET: maxmemory 4gb")
    for parser in (getting, setting):
        arguments.add_json(parser)
        add_options(parser)


def _canonical(name: str) -> str:
    name = name.lower()
    return ALIASES.get(name) or _NAMES.get(name, name)


def commanded_values(nodes: Sequence[NodeStatus]) -> dict[str, str]:
    """Return the values that CONFIG SET has given to the settings of one cluster or shard, by name.

    The nodes need the INFO section `health`, and all parameters. A node with an override does not list that
    setting, so the value comes from another node.
    """
    return {
        name: node.config[name]
        for node in sorted(nodes, key=lambda node: node is leader_of(nodes))
        for name in map(_canonical, node.info.get("settings_from_command", "").split())
        if name in node.config
    }


def _belongs_to_cluster(name: str) -> bool:
    parameter = PARAMETERS.get(name)
    return isinstance(parameter, Password | Threshold) or (
        isinstance(parameter, Setting) and parameter.belongs_to_cluster
    )


def _label(shard: str, node: NodeStatus) -> str:
    return f"{shard}/{node.id}" if shard else node.id


# -- get


def _get(options: argparse.Namespace) -> int:
    shards = read_cluster(choose_endpoint(endpoints_from(options))).by_shard
    nodes = {_label(shard, node): node for shard, members in shards.items() for node in members}
    answering = {label: node for label, node in nodes.items() if node.config}
    if not answering:
        raise Refused("no node shows its settings: they are loading, or this user may not run CONFIG GET")
    for label, node in nodes.items():
        if label not in answering:
            output.warn(f"{label} is left out: {node.why or 'it does not show its settings'}")
    found: dict[_Shown, list[str]] = {}
    for name in _chosen(options.names, {name for node in answering.values() for name in node.config}):
        for label, node in answering.items():
            if name in node.config:
                found.setdefault(_shown(name, node), []).append(label)
    if options.json:
        output.as_json([{**each._asdict(), "nodes": labels} for each, labels in found.items()])
        return 0
    rows = output.table("", "setting", "value", "from", "nodes")
    for each, labels in found.items():
        where = "all" if len(labels) == len(nodes) else ", ".join(labels)
        output.row(rows, each.name, each.value or '""', each.source, where)
    output.report(rows)
    return 0


def _chosen(patterns: Sequence[str], known: set[str]) -> Iterator[str]:
    """Yield the names that the patterns select, each once. Raises WrongUsage."""
    names = sorted(known - ALIASES.keys())
    chosen = [] if patterns else [*filter(_belongs_to_cluster, names)]
    for pattern in patterns:
        matching = [name for name in names if fnmatchcase(name, _canonical(pattern))]
        if not matching:
            raise WrongUsage(f"no setting matches {pattern!r}{arguments.suggestion(pattern, names)}")
        chosen += matching
    yield from dict.fromkeys(chosen)


def _shown(name: str, node: NodeStatus) -> _Shown:
    parameter = PARAMETERS.get(name)
    value = node.config[name]
    if isinstance(parameter, Threshold):
        return _Shown(name, value, "CONFIG SET" if value != parameter.default else "default")
    if not _belongs_to_cluster(name):
        return _Shown(name, value, "the node")
    sources = [
        words
        for source, words in SOURCES.items()
        if any(_canonical(key) == name for key in node.info.get(f"settings_from_{source}", "").split())
    ]
    if isinstance(parameter, Password):  # a node may know only its hash
        value = "***" if sources else ""
    return _Shown(name, value, ", ".join(sources) or "default")


# -- set


def _set(options: argparse.Namespace) -> int:
    if len(options.pairs) % 2:
        raise WrongUsage("each name needs one value: put a value with spaces in quotes")
    pairs = [
        (_canonical(name), value) for name, value in zip(options.pairs[::2], options.pairs[1::2], strict=True)
    ]
    access = choose_endpoint(endpoints_from(options))
    shards = read_cluster(access).by_shard
    is_upgraded = all(
        node.number("raft_feature_level") >= CLUSTER_SETTINGS
        for nodes in shards.values()
        if (node := leader_of(nodes)) is not None
    )
    replicated = [pair for pair in pairs if _is_replicated(*pair, is_upgraded=is_upgraded)]
    local = [pair for pair in pairs if pair not in replicated]
    targets = _targets(shards, replicated, local)
    changed: list[str] = []
    with ExitStack() as stack:
        # All connections come first, because the change may be that of this tool's password.
        clients = [stack.enter_context(access.connect(*each.address)) for each in targets]
        for client, target in zip(clients, targets, strict=True):
            try:
                client.call("CONFIG", "SET", *(word for pair in target.pairs for word in pair))
            except (ErrorReply, OSError) as error:
                if not changed:
                    raise
                raise Refused(
                    f"{target.label}: {error}. Only these have the change: {', '.join(changed)}"
                ) from error
            changed.append(target.label)
    missed = [_label(shard, node) for shard, nodes in shards.items() for node in nodes if node.why and local]
    lines = [f"{name}: set for the cluster" for name, _ in replicated]
    lines += [
        f"{name}: set on each running node until it restarts. To keep it, edit the files" for name, _ in local
    ]
    output.result(
        options,
        "\n".join(lines),
        cluster=[name for name, _ in replicated],
        nodes=[name for name, _ in local],
        missed=missed,
    )
    if missed:
        output.warn(f"these nodes do not answer, and keep their own values: {', '.join(missed)}")
    return 1 if missed else 0


def _is_replicated(name: str, value: str, *, is_upgraded: bool) -> bool:
    parameter = PARAMETERS.get(name)
    if isinstance(parameter, Password) and not value:  # each node would go back to the password of its files
        return is_upgraded
    is_older = isinstance(parameter, Password | Threshold) or name == "notify-keyspace-events"
    return is_older or (is_upgraded and _belongs_to_cluster(name))


class _Target(NamedTuple):
    """One CONFIG SET to send."""

    label: str
    address: tuple[str, int, str]
    pairs: list[tuple[str, str]]


def _targets(
    shards: Mapping[str, Sequence[NodeStatus]],
    replicated: list[tuple[str, str]],
    local: list[tuple[str, str]],
) -> list[_Target]:
    """Return the requests: one for each shard with all pairs, and one for each other node. Raises Refused."""
    if len(shards) > 1 and ("requirepass", "") in replicated:
        # The first request would return the other shards to the password of their files, and end this login.
        raise Refused(
            "all shards must get an empty requirepass at the same time, so nothing was changed: send "
            '`CONFIG SET requirepass ""` through a proxy'
        )
    of_shards = []
    of_nodes: list[_Target] = []
    for number, (shard, nodes) in enumerate(shards.items()):
        up = [node for node in nodes if not node.why]
        first = leader_of(up) or next(iter(up), None)
        if first is None:
            raise Refused(f"no node of the shard {shard} answers, so nothing was changed")
        # Only one shard gets a new password, and passes it on. That comes last, as it revokes this login.
        pairs = [pair for pair in replicated if not (number and pair[0] == "requirepass")] + local
        of_shards.append(_Target(_label(shard, first), (first.host, first.port, first.id), pairs))
        of_nodes += (
            _Target(_label(shard, node), (node.host, node.port, node.id), local)
            for node in up
            if node is not first
        )
    return [each for each in (*reversed(of_shards), *of_nodes) if each.pairs]
