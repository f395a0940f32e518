"""The settings of virtual nodes, as a client and the doctor see them."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

from ironkv.admin.diagnosis import credential_checks, setting_checks
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.config.settings import Settings
from tests.support.users import restart
from tests.support.virtual_cluster import Cluster, VirtualNode


def shown(cluster: Cluster, name: str) -> list[str]:
    """Return what CONFIG GET shows on each running node, in the order of their names."""
    nodes = (cluster.nodes[each] for each in sorted(cluster.nodes))
    return [node.client().ask(f"CONFIG GET {name}")[0][1].decode() for node in nodes]


def health(node: VirtualNode) -> dict[str, str]:
    return {name: str(value) for name, value in node.features.info.fields("health")}


def findings(cluster: Cluster) -> list[str]:
    """Return the doctor's warnings about settings and users, and its notes about settings."""
    nodes = [
        NodeStatus(name, "", 0, health(node), config=node.features.config.without_secrets())
        for name, node in sorted(cluster.nodes.items())
    ]
    of_users = (each for each in credential_checks.judge(nodes) if each.is_problem)
    return [each.text for each in (*setting_checks.judge(nodes), *of_users)]


def upgrade(cluster: Cluster, name: str, **server: str) -> None:
    """Restart a node of an older level with this version."""
    del cluster.levels[name]
    restart(cluster, name, **server)


@contextmanager
def with_override(cluster: Cluster, text: str) -> Iterator[None]:
    """Give the nodes that start within the block a `node.override`."""
    usual = cluster._settings

    def settings(name: str) -> Settings:
        made = usual(name)
        made.node.override = text
        return made

    with mock.patch.object(cluster, "_settings", settings):
        yield
