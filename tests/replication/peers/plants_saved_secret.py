"""Planted bugs that the tests of the cluster secret's encodings must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

TESTS = ("tests/replication/peers/test_saved_secret.py",)
PLANTS = (
    Plant(
        "saved secret: an older node gets no proof of the file's bytes",
        "replication/peers/identity.py",
        "self.secret if feature_level >= _READS_TEXT_FROM else self.saved_secret",
        "self.secret",
        TESTS,
    ),
    Plant(
        "saved secret: the proof of an older node is rejected",
        "replication/peers/identity.py",
        "(self.secret, self.previous_secret, self.saved_secret)",
        "(self.secret, self.previous_secret)",
        TESTS,
    ),
)
