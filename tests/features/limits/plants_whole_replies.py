"""Planted bugs with which a request that meets a limit loses data (`tools/mutate`)."""

from tests.mutation.plant import Plant

SUITES = ("tests/features/limits/test_whole_replies.py",)

PLANTS = (
    Plant(
        "limits: a client is closed for the replies to its writes",
        "server/client.py",
        "return self.batch is not None or self.has_forwarded_write",
        "return self.has_forwarded_write",
        SUITES,
    ),
    Plant(
        "limits: the long reads of a transaction get no dry run",
        "features/transactions/transactions.py",
        "part.needs_dry_run = True",
        "part.needs_dry_run = False",
        SUITES,
    ),
    Plant(
        "limits: the read of a logged transaction is aborted",
        "server/read_timer.py",
        "self.is_exempt = True",
        "self.is_exempt = False",
        SUITES,
    ),
    Plant(
        "limits: a transaction on a draft goes on after an aborted read",
        "features/transactions/parts.py",
        "if isinstance(reply, LimitExceeded):",
        "if False:",
        SUITES,
    ),
)
