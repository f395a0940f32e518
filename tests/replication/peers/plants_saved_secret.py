"""Planted bugs that the tests of the cluster secret's encodings must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

TESTS = ("tests/replication/peers/test_saved_secret.py",)
PLANTS = (
    Plant(
        "saved secret: the proof of a joining node of 1.0.0rc2 is rejected",
        "replication/peers/identity.py",
        "(self.secret, self.previous_secret, self.saved_secret)",
        "(self.secret, self.previous_secret)",
        TESTS,
    ),
)
