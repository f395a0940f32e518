"""Virtual clusters that change behind a proxy: strangers, replacements and busy leaders."""

import itertools
from typing import Any

import pytest

from ironkv.features.connection_restore import ConnectionRestore, Restoring
from ironkv.features.scripts.busy import BusyScript
from ironkv.proxy.client import link_setup
from ironkv.server.client import Client
from ironkv.state.commands.table import TABLE, Args
from ironkv.storage.origins import Origin
from tests.support.virtual_cluster import Cluster, VirtualNode


def answer_as_stranger(cluster: Cluster, name: str, cluster_id: bytes = b"1") -> None:
    """Let a node answer as the leader of another cluster in a later term. With the id 0 it is standalone.

    That cluster is a test restore of the known one, so that its origin does not keep the proxy from it.
    """
    handlers = cluster.nodes[name].server.loop.handlers
    answer = handlers["IRONKV|LEADER"]

    def as_a_stranger(*args: Any) -> list[object]:
        _, _, node, address, members, known, *rest, _ = answer(*args).value
        rest.append([b"1", known])
        return [99, node, node, address, [] if cluster_id == b"0" else members, cluster_id, *rest]

    handlers["IRONKV|LEADER"] = as_a_stranger


def replace_cluster(proxy, name, *origins):
    """Kill all nodes, and start a new cluster at their addresses, as if restored from `origins`."""
    cluster = proxy.cluster
    for node in cluster.names:
        proxy.kill(node)
    cluster.wires.clear()
    cluster.path /= name
    cluster.name = name
    cluster.advance(1_000).boot()
    for node in cluster.nodes.values():
        node.features.lineage.origins = tuple(Origin(each, 1, 1, 1) for each in origins)
    cluster.elect()
    cluster.advance(1_500)


def id_of(cluster):
    return cluster.leader().features.lineage.cluster_id


def make_busy(node: VirtualNode) -> BusyScript:
    gate = BusyScript(TABLE[b"EVAL"], [b"EVAL", b"while true do end", b"0"])
    gate.refuses = True
    node.server.clients.close_gate(gate)
    return gate


def slow_down_subscribing(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, *seconds: float) -> None:
    """Let each subscription be a part of its own, for which a node needs each of `seconds` in turn."""
    delays = itertools.cycle(seconds)
    run_one = ConnectionRestore._run_one
    delayed: list[Args] = []

    def run_slowly(self: ConnectionRestore, client: Client, progress: Restoring, args: Args) -> bool:
        if args[0] != b"subscribe" or any(each is args for each in delayed):
            return run_one(self, client, progress, args)
        delayed.append(args)
        client.suspend(progress)
        self.group.scheduler.call_later(next(delays), client.resume)
        return False

    monkeypatch.setattr(ConnectionRestore, "_run_one", run_slowly)
    monkeypatch.setattr(link_setup, "PART_BYTES", 1)
