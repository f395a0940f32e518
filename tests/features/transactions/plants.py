"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "a refused request does not fail its transaction",
        "server/client.py",
        "        self.clients.refused(self, command, args, error)\n",
        "",
        ("tests/features/transactions/test_transactions.py",),
    ),
)
