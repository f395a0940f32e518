"""Planted bugs that the tests of withdrawn changes of members must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

TESTS = ("tests/replication/test_withdrawn_changes.py",)
FILE = "replication/members/membership.py"

PLANTS = (
    Plant(
        "a change of members is reported as withdrawn although it is in the log",
        FILE,
        "if not each.begun and each.has_left()",
        "if each.has_left()",
        TESTS,
    ),
    Plant(
        "a change of members that a follower has withdrawn still happens",
        FILE,
        "self._awaited.discard((peer, request.arguments[1]))",
        "pass",
        TESTS,
    ),
)
