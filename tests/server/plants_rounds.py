"""Planted bugs in the requests that wait for a ReadIndex round (`tools/mutate`)."""

from tests.mutation.plant import Plant

ROUNDS = ("tests/server/test_read_rounds.py",)

PLANTS = (
    Plant(
        "rounds: the next leader's round confirms the reply to a no-op",
        "server/noops.py",
        "if not has_led:",
        "if False:",
        ROUNDS,
    ),
    Plant(
        "rounds: a no-op is found although a committed entry is not applied",
        "replication/group.py",
        " and self.machine.applied == core.log.commit",
        "",
        ROUNDS,
    ),
    Plant(
        "rounds: the round of a no-op confirms later requests",
        "server/noops.py",
        "            if behind:\n                self._reads.end_round(client, behind,",
        "            if client.queued:\n                self._reads.end_round(client, client.queued,",
        ROUNDS,
    ),
    Plant(
        "rounds: a client stays confirmed after its turn",
        "server/loop.py",
        "        client.is_confirmed = False\n",
        "",
        ROUNDS,
    ),
    Plant(
        "rounds: a blocking pop times out without a round",
        "features/blocking/blocking.py",
        "if finds_nothing and not self.server.writes.noops.is_confirmed(client):",
        "if False:",
        (*ROUNDS, "tests/server/test_noop_writes.py"),
    ),
    Plant(
        "rounds: the shortcut answers a GET after a failed round",
        "server/shortcut.py",
        "if is_current and passes",
        "if passes",
        ROUNDS,
    ),
    Plant(
        "rounds: a proxy's pop runs again without its header",
        "server/noops.py",
        "    client.put_back(*requests)\n",
        "    client.put_back(requests[-1])\n",
        ROUNDS,
    ),
    Plant(
        "rounds: the shortcut for empty pops ignores the gates",
        "server/shortcut.py",
        "if client.gates and not passes_gates(client, command, [args]):",
        "if False:",
        ROUNDS,
    ),
    Plant(
        "rounds: a guest with the clock source tsc uses a lease",
        "system/clock.py",
        ' or "hypervisor" in flags',
        "",
        ("tests/replication/test_linearizable_reads.py",),
    ),
)
