"""A move of all nodes to other cluster ports, amid the storm and its changes of members."""

from typing import TYPE_CHECKING, Final

from ironkv.cli.offline.relocate import declare
from tests.sim.checks import must

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Process

OLD_PORT: Final = 8000
NEW_PORT: Final = 9000


def move_all(cluster: Cluster) -> None:
    """Stop all nodes, do what `ironkv relocate` does for each, and start them at different times."""
    cluster.tell("all nodes move")
    cluster.first_cluster_port = NEW_PORT
    for computer in cluster.computers.values():
        core = computer.core
        members = cluster.checks.configurations[-1][1] if core is None else core.configuration
        computer.crash()
        if (computer.path / "identity").exists():
            declare(cluster.settings(computer, 0, names_all=True), members)
        cluster.start_later(computer)


def check_dialled(process: Process) -> None:
    """Check that a node dials no old address while it relocates, whatever its log says."""
    book = process.address_book
    if process.group.relocation.is_active:
        dialled = book.peers | book.founders
        must(all(port >= NEW_PORT for _, port in dialled.values()), f"an old address is among {dialled}")
