"""Steps that the guides give in words, without a command."""

import shlex
import tempfile
from pathlib import Path

import tomlkit

from ironkv.testing import Cluster, Node


def move_away(directory: Path) -> Path:
    """Give a directory a new name, and return that."""
    return directory.rename(tempfile.mkdtemp(prefix=f"{directory.name}.", dir=directory.parent))


def set_cluster(node: Node, **values: object) -> None:
    """Change the section `cluster` in the settings of a node."""
    document = tomlkit.parse(node.settings.config.read_text()).unwrap()
    document["cluster"].update(values)
    node.settings.config.write_text(tomlkit.dumps(document))


def name_all_nodes(cluster: Cluster) -> None:
    """Let the `cluster.nodes` of each node name exactly the present nodes."""
    nodes = [
        {"id": node.id, "port": node.port, "cluster_port": node.settings.cluster_port}
        for node in cluster.nodes
    ]
    for node in cluster.nodes:
        set_cluster(node, nodes=nodes)


def start_as_printed(cluster: Cluster, node: Node, printed: str) -> None:
    """Take the next step that `ironkv recover` has printed. The node becomes the only one of `cluster`."""
    flags = printed.partition("add these flags:\n")[2].splitlines()[0]
    node.command += tuple(shlex.split(flags))
    cluster.nodes[:] = [node]
    cluster.start()
