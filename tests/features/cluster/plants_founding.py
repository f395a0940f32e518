"""Planted bugs in the rules by which only a command founds a cluster."""

from tests.mutation.plant import Plant

TESTS = ("tests/features/cluster/test_founding.py",)

PLANTS = (
    Plant(
        "founding: empty nodes found a cluster at their start",
        "raft/core.py",
        "awaits_order = self.is_blank and now >= self._founds_until",
        "awaits_order = False",
        (*TESTS, "tests/sim/test_whole.py::test_nodes_wait_after_the_loss_of_their_disks"),
    ),
    Plant(
        "founding: the command takes effect at any later time",
        "raft/core.py",
        "self._founds_until = until",
        "self._founds_until = inf",
        TESTS,
    ),
    Plant(
        "founding: a standby with the last copy stays silent",
        "features/cluster/founding.py",
        "group.links.send_frame(peer, frame)",
        "pass",
        TESTS,
    ),
)
