"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "the leader serves forwarded requests of any node",
        "features/forwarding/leader.py",
        " or not self.group.is_member(peer)",
        "",
        ("tests/fuzz/test_hostile_peer.py",),
    ),
)
