"""`ironkv cluster` and start_cluster.sh: start, stop, restart, status, test, logs."""

import argparse
import contextlib
import json
import os
import shlex
import sys
from collections.abc import Iterator, Sequence
from typing import Final, NoReturn

from ironkv import exit_status
from ironkv.admin.local.background import BackgroundProgram
from ironkv.admin.local.cluster import NodeSet
from ironkv.admin.local.nodes import Node
from ironkv.admin.local.proxy import PROXY_ID, PROXY_PORT, LocalProxy
from ironkv.cli import arguments
from ironkv.cli.arguments import add_command
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.local import lifecycle, smoke_test, status
from ironkv.cli.local.directory import DEFAULT, VARIABLE, ClusterDirectory
from ironkv.cli.local.lifecycle import GRACE_S
from ironkv.cli.local.ports import (
    FIRST_NODE_PORT,
    PROXY_ABOVE,
    check_proxy_options,
    check_proxy_ports_are_free,
    choose_ports,
)
from ironkv.system.file_status import exists

# Lazy, because it needs more than the standard library.
lazy from ironkv.modules.shards.cli import sharding

NODES: Final = 3

EPILOG: Final = f"""\
examples:
  ironkv cluster start --dir demo                       # three nodes behind redis://127.0.0.1:6379
  ironkv cluster start --dir other --proxy-port 6390    # if Redis or another cluster has that port
  ironkv cluster stop --dir demo node2                  # stop one node
  ironkv cluster status --dir demo

Without --dir, the directory is ${VARIABLE}, or the working directory if it has config/node1.toml, or else \
./{DEFAULT}. Each file config/node*.toml in it is a node, with its data in data/ and its log in \
ironkv_<id>.log. A new cluster gets a shared secret in data/cluster.secret, and a token for its console in \
data/console.token.

The nodes inherit environment variables, such as IRONKV_LOG=debug. These are not saved, so put permanent \
settings, such as a password, into the nodes' files. This command takes the password from IRONKV_PASSWORD or \
REDISCLI_AUTH, or else from these files."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    commands = parser.add_subparsers(
        title="commands", metavar="COMMAND", parser_class=arguments.CommandLineParser
    )
    starting = add_command(commands, "start", "Start the stopped nodes and the proxy", _start)
    stopping = add_command(commands, "stop", "Stop the proxy and the nodes", _stop)
    restarting = add_command(commands, "restart", "Stop the proxy and the nodes, then start them", _restart)
    showing = add_command(commands, "status", "Show the nodes, the proxy and its URL", _status)
    testing = add_command(commands, "test", "Check the running cluster in a few seconds", _test)
    tailing = add_command(commands, "logs", "Show the last lines of the logs", _logs)
    for each in (parser, *commands.choices.values()):
        each.add_argument(
            "--dir", type=arguments.path, default=argparse.SUPPRESS, metavar="DIR",
            help=f"directory of the cluster (default: ./{DEFAULT})",
        )  # fmt: skip
    for each in (starting, stopping, restarting, tailing):
        each.add_argument(
            "ids",
            nargs="*",
            default=[],
            metavar="NODE",
            help=f"id of a node, name of a shard, or `{PROXY_ID}` (default: all)",
        )
    starting.epilog = (
        "If the directory has no cluster yet, this command creates one, which keeps its ports from then on. "
        "Applications connect to the proxy, which hides failovers from them. The nodes serve clients on "
        "PORT, PORT+2 and so on, and talk to each other on PORT+1, PORT+3 and so on. A node's HTTP port is "
        "its client port plus 2000. Followers forward writes to the leader. If a started node has the "
        "highest raft.priority, the command returns once that node is the leader."
    )
    starting.add_argument(
        "-p", "--port", type=arguments.port,
        help=f"client port of the first node of a new cluster (default: {FIRST_NODE_PORT}, or the next free "
        "hundred)",
    )  # fmt: skip
    starting.add_argument(
        "--nodes", type=arguments.integer(1, 9), metavar="N", help=f"size of a new cluster (default: {NODES})"
    )
    starting.add_argument(
        "--shards", type=arguments.integer(1, 100), metavar="N",
        help="create N shards with --nodes nodes each (experimental)",
    )  # fmt: skip
    starting.add_argument(
        "--proxy-port", type=arguments.integer(0, 65535), metavar="PORT",
        help="port of the proxy, also at later starts; 0 removes the proxy "
        f"(default for a new cluster: {PROXY_PORT}, or --port plus {PROXY_ABOVE} if that is given)",
    )  # fmt: skip
    starting.add_argument(
        "--fail-fast-port", type=arguments.integer(0, 65535), metavar="PORT",
        help="second port of the proxy, for web processes, also at later starts: in an outage, requests get "
        "CLUSTERDOWN there instead of waiting; 0 removes the port (default for a new cluster: the proxy's "
        "port plus 1, or the next free port if a node has that one)",
    )  # fmt: skip
    starting.add_argument(
        "--forward", action="store_true",
        help="make followers forward writes to the leader, regardless of their settings, until the "
        "cluster is stopped",
    )  # fmt: skip
    for each in (stopping, restarting):
        each.add_argument(
            "--timeout", type=arguments.seconds, default=GRACE_S, metavar="SECONDS",
            help="how long to wait after SIGTERM before sending SIGKILL (default: %(default)g)",
        )  # fmt: skip
    restarting.add_argument(
        "--rolling", action="store_true",
        help="restart one node at a time and wait until it is ready, so that the cluster stays available. "
        "The proxy is restarted only if it is named",
    )  # fmt: skip
    showing.epilog = (
        "If all nodes are up and follow one leader, this also shows the errors and warnings of "
        "`ironkv doctor`. The exit status is 0 if they are up and there is no error, and 1 otherwise."
    )
    testing.epilog = "The exit status is 0 if all checks pass, and 1 otherwise."
    tailing.add_argument("-f", "--follow", action="store_true", help="print new lines as they appear")
    for each in (starting, stopping, restarting, showing, testing):
        arguments.add_json(each)


def run(options: argparse.Namespace) -> int:
    raise WrongUsage("name a command: start, stop, restart, status, test or logs")


def _directory(options: argparse.Namespace) -> ClusterDirectory:
    return ClusterDirectory.find(getattr(options, "dir", None))


@contextlib.contextmanager
def _changing(directory: ClusterDirectory, options: argparse.Namespace) -> Iterator[None]:
    """Lock the directory for a start or a stop."""
    with directory.locked(), arguments.commentary(options):
        try:
            yield
        except RuntimeError as error:  # a node exited immediately, or survives SIGKILL
            raise Refused(str(error)) from None


def _start(options: argparse.Namespace) -> int:
    directory = _directory(options)
    if options.forward and (options.shards or exists(directory.sharded_mark)):
        raise WrongUsage("--forward does not work with shards, whose nodes redirect their clients")
    if not directory.files():
        node_count = (options.nodes or NODES) * (options.shards or 1)
        ports = choose_ports(node_count, options.port, options.proxy_port, options.fail_fast_port)
        with arguments.commentary(options):
            directory.create(ports, options.shards or 0)
    cluster = directory.open()
    shards = directory.shards(cluster)
    found = {
        "port": cluster.nodes[0].port,
        "nodes": len(next(iter(shards.values())).nodes),
        "shards": 0 if "" in shards else len(shards),
    }
    if any(getattr(options, name) not in (None, value) for name, value in found.items()):
        given = " ".join(f"--{name} {value}" for name, value in found.items() if value)
        more = ""
        if (options.shards or 0) > found["shards"]:
            more = f", or use `ironkv shards add --dir {shlex.quote(str(directory.path))}`"
        raise WrongUsage(f"{directory.path} already has a cluster with {given}: choose another --dir{more}")
    with _changing(directory, options):
        running = [node.id for node in cluster.nodes if node.process() is not None]
        names = [node.id for node in _chosen(cluster, options.ids)]
        # All checks come first, so that a refused command has stopped and saved nothing.
        lifecycle.check_ports([cluster[name] for name in names if name not in running])
        has_ports = options.proxy_port is not None or options.fail_fast_port is not None
        proxy = None
        if has_ports or _chosen_proxy(directory, cluster, options.ids) is not None:
            proxy_ports = _checked_proxy_ports(directory, cluster, options.proxy_port, options.fail_fast_port)
            _change_proxy_ports(directory, cluster, proxy_ports)
            proxy = directory.proxy(cluster)
        if not options.forward:
            if not running:
                directory.forward_mark.unlink(missing_ok=True)
        elif not exists(directory.forward_mark):  # the mode is read at start, and must be the same on all
            lifecycle.stop([cluster[name] for name in running], GRACE_S)
            directory.forward_mark.touch()
            names += running
        cluster = directory.open()
        _bring_up(directory, cluster, [node for node in cluster.nodes if node.id in names], proxy)
    return _show(directory, cluster, options, after_start=True)


def _checked_proxy_ports(
    directory: ClusterDirectory, cluster: NodeSet, port: int | None, fail_fast_port: int | None
) -> tuple[int, int]:
    """Return the ports that the proxy will have. None keeps a port, and 0 removes it. Raises Refused."""
    former_ports = directory.proxy_ports()
    if port is None:
        port = former_ports[0]
    if fail_fast_port is None:
        fail_fast_port = former_ports[1] if port else 0
    check_proxy_options(port, fail_fast_port)
    former = directory.proxy(cluster)
    own = former_ports if former is not None and former.process() is not None else ()
    for each, option in ((port, "--proxy-port"), (fail_fast_port, "--fail-fast-port")):
        for node in cluster.nodes:
            if each and each in (node.port, node.settings.cluster_port, node.settings.http_port):
                raise Refused(
                    f"port {each}, which the proxy needs, belongs to {node.id}: choose another with {option}",
                    exit_status.UNAVAILABLE,
                )
    check_proxy_ports_are_free(0 if port in own else port, 0 if fail_fast_port in own else fail_fast_port)
    return port, fail_fast_port


def _change_proxy_ports(directory: ClusterDirectory, cluster: NodeSet, ports: tuple[int, int]) -> None:
    """Save the proxy's ports, and stop a proxy that has other ones."""
    if ports == directory.proxy_ports():
        return
    former = directory.proxy(cluster)
    if former is not None and former.process() is not None:
        lifecycle.stop([former], GRACE_S)
    directory.set_proxy_ports(*ports)


def _bring_up(
    directory: ClusterDirectory, cluster: NodeSet, nodes: Sequence[Node], proxy: LocalProxy | None
) -> None:
    if nodes:
        lifecycle.start(directory, cluster, nodes)
        _form_shards(directory, cluster)
    if proxy is not None:
        lifecycle.start_proxy(proxy)


def _shut_down(nodes: Sequence[Node], proxy: LocalProxy | None, grace_s: float) -> list[BackgroundProgram]:
    """Stop the proxy first, so that its last requests get their replies. Return all that were running."""
    stopped = [] if proxy is None else lifecycle.stop([proxy], grace_s, signals_twice=True)
    return stopped + lifecycle.stop(nodes, grace_s)


def _form_shards(directory: ClusterDirectory, cluster: NodeSet) -> None:
    """Form the shards of a new directory, once all their nodes run."""
    is_new = exists(directory.sharded_mark) and not exists(directory.formed_mark)
    if is_new and all(node.process() is not None for node in cluster.nodes):
        sharding.form(directory, cluster)


def _show(
    directory: ClusterDirectory, cluster: NodeSet, options: argparse.Namespace, *, after_start: bool = False
) -> int:
    proxy = directory.proxy(cluster)
    if exists(directory.sharded_mark):
        is_formed = exists(directory.formed_mark)
        return status.show_shards(
            directory.shards(cluster),
            proxy,
            is_formed=is_formed,
            as_json=options.json,
            after_start=after_start,
        )
    return status.show(cluster, proxy, as_json=options.json, after_start=after_start)


def _stop(options: argparse.Namespace) -> int:
    directory = _directory(options)
    cluster = directory.open()
    chosen = _chosen(cluster, options.ids)
    proxy = _chosen_proxy(directory, cluster, options.ids)
    with _changing(directory, options):
        stopped = _shut_down(chosen, proxy, options.timeout)
    if options.json:
        print(json.dumps({"stopped": [each.id for each in stopped]}, indent=1))
    return 0


def _restart(options: argparse.Namespace) -> int:
    directory = _directory(options)
    cluster = directory.open()
    chosen = _chosen(cluster, options.ids)
    proxy = _chosen_proxy(directory, cluster, options.ids)
    with _changing(directory, options):
        if options.rolling:
            lifecycle.restart_in_turn(directory, cluster, chosen, options.timeout)
            chosen = []
        stopped_proxy = None if options.rolling or options.ids else proxy  # it stops with the whole cluster
        _shut_down(chosen, stopped_proxy, options.timeout)
        _bring_up(directory, cluster, chosen, stopped_proxy)
        if proxy is not None and PROXY_ID in options.ids:
            lifecycle.replace_proxy(proxy, options.timeout)
    return _show(directory, cluster, options, after_start=True)


def _status(options: argparse.Namespace) -> int:
    directory = _directory(options)
    return _show(directory, directory.open(), options)


def _test(options: argparse.Namespace) -> int:
    directory = _directory(options)
    cluster = directory.open()
    facts = cluster.facts()
    for node in cluster.nodes:
        if node.has_foreign_server(facts[node.id]):  # the checks would write to that server
            raise Refused(status.taken_port(node), exit_status.UNAVAILABLE)
    if locked := status.wrong_password(cluster.nodes, facts):
        raise Refused(locked, exit_status.NO_PERMISSION)
    with arguments.commentary(options):
        problems = {
            f"{name}: {check}" if name else check: problem
            for name, shard in directory.shards(cluster).items()
            for check, problem in smoke_test.run(shard, name).items()
        }
    ok = not any(problems.values())
    if options.json:
        checks = [{"name": name, "problem": problem or None} for name, problem in problems.items()]
        print(json.dumps({"ok": ok, "checks": checks}, indent=1))
    return 0 if ok else exit_status.FAILED


def _logs(options: argparse.Namespace) -> NoReturn:
    directory = _directory(options)
    cluster = directory.open()
    chosen = [node.log_path for node in _chosen(cluster, options.ids)]
    if (proxy := _chosen_proxy(directory, cluster, options.ids)) is not None:
        chosen.append(proxy.log_path)
    paths = [str(path) for path in chosen if exists(path) or options.follow]
    if not paths:
        raise Refused(f"there is no log yet: {', '.join(map(str, chosen))}", exit_status.NO_INPUT)
    sys.stdout.flush()
    os.execvp("tail", ["tail", "-n", "40" if len(paths) == 1 else "20", *["-F"] * options.follow, *paths])


def _chosen_proxy(directory: ClusterDirectory, cluster: NodeSet, names: Sequence[str]) -> LocalProxy | None:
    """Return the directory's proxy if the command line names it, or names nothing."""
    proxy = directory.proxy(cluster)
    if PROXY_ID in names and proxy is None:
        raise WrongUsage(f"there is no proxy: `{directory.command('start --proxy-port PORT')}` adds one")
    if names and PROXY_ID not in names:
        return None
    return proxy


def _chosen(cluster: NodeSet, names: Sequence[str]) -> list[Node]:
    known = {node.id: node for node in cluster.nodes}
    for name in names:
        if name == PROXY_ID:
            continue
        if name not in known and name not in (node.settings.cluster_name for node in cluster.nodes):
            raise WrongUsage(f"unknown node {name}: the nodes are {', '.join(known)}")
    shards = {*names} - {*known}
    return [
        node
        for node in cluster.nodes
        if not names or node.id in names or node.settings.cluster_name in shards
    ]
