"""The operator's founding commands: the one that creates the cluster, and others that come again or late."""

from math import inf
from typing import TYPE_CHECKING, Final

from ironkv.errors import FatalError
from tests.sim.whole import seeds

if TYPE_CHECKING:
    from tests.sim.whole.computer import Computer

WITHOUT_LATE_COMMANDS: Final = frozenset(seeds.FAILED[: seeds.FAILED.index(160161) + 1])
"""Seeds that failed before runs had these commands."""
REPEATING_SHARE: Final = 0.5
"""Share of the starts after which a node is sent RAFT FOUND, whether it has data or has just lost them."""


def after_start(computer: Computer) -> None:
    """Tell a node to found the cluster if that is new. Perhaps also send the command some time later."""
    cluster = computer.cluster
    core = computer.core
    if core is None:
        return
    if core.is_blank and not cluster.checks.entries:
        core.found(inf)
    if cluster.seed in WITHOUT_LATE_COMMANDS:
        return
    chance = cluster.knobs.chance(f"founding {computer.name} {computer.life}")
    if chance.random() < REPEATING_SHARE:
        command = [b"RAFT", b"FOUND", *[b"FORCE"] * (chance.random() < 0.3)]
        cluster.world.after(chance.uniform(0, 2_000), lambda: _send_late(computer, command))


def _send_late(computer: Computer, command: list[bytes]) -> None:
    """Send the command, unless all nodes in the settings are empty. A second cluster would then be right."""
    cluster = computer.cluster
    if any(_has_data(cluster.computers[name]) for name in computer.file):
        cluster.order(computer, [command])


def _has_data(computer: Computer) -> bool:
    try:
        return not computer.promised().recovering
    except FatalError:  # the record is damaged, so the operator is about to empty this disk
        return False
