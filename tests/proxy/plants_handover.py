"""Planted bugs in the passing of clients to a new proxy (`tools/mutate`)."""

from tests.mutation.plant import Plant

PASSAGE = "proxy/client/passage.py"
BACKEND = "proxy/client/backend.py"
TESTS = ("tests/proxy/test_handover.py",)
POPS = ("tests/proxy/test_interrupted_pops.py",)

PLANTS = (
    Plant(
        "passed clients: an open request group is left behind",
        BACKEND,
        "return is_between_requests and not self.is_busy",
        "return is_between_requests and not self.in_flight",
        TESTS,
    ),
    Plant(
        "passed clients: a pop without a session is interrupted",
        BACKEND,
        "self._group is None or bool(self._group.session)",
        "True",
        TESTS,
    ),
    Plant(
        "passed clients: the link of a blocked pop is dropped with its reply",
        BACKEND,
        "if self.in_flight and self.may_have_written and self.link is not None:",
        "if False:",
        POPS,
    ),
    Plant(
        "passed clients: unsent output is left behind",
        "proxy/client/client_socket.py",
        "(self.unsent_bytes or self.is_probing)",
        "self.is_probing",
        TESTS,
    ),
    Plant(
        "passed clients: a subscriber begins anew",
        "proxy/client/pubsub/subscription_link.py",
        "self._progress = feed.progress",
        "pass",
        TESTS,
    ),
    Plant(
        "passed clients: protected mode does not apply",
        "proxy/client/client.py",
        "client._keeper.is_passed = True",
        "pass",
        TESTS,
    ),
    Plant("passed clients: the id changes", PASSAGE, "client.token = passed.token", "pass", TESTS),
    Plant(
        "passed clients: a timeout begins anew",
        PASSAGE,
        "blocked_at=self._queue.blocked_at",
        "blocked_at=None",
        TESTS,
    ),
    Plant(
        "passed clients: a client leaves before the target of its invalidations",
        PASSAGE,
        "self._invalidations.target() in (None, served)",
        "True",
        TESTS,
    ),
)
