"""Planted bugs that the tests of interrupted console requests must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

TESTS = ("tests/web/test_interruption.py",)

PLANTS = (
    Plant(
        "a console's command outlives its page",
        "system/http_port.py",
        "timeout.reschedule(0)",
        "pass",
        TESTS,
    ),
    Plant(
        "a console's command that is just beginning outlives its page",
        "web/command_runner.py",
        "            result.cancel()\n",
        "            pass\n",
        TESTS,
    ),
    Plant(
        "the console lets a removal wait for a node that is down",
        "web/node_adapter.py",
        'if words[0] == "remove":',
        "if False:",
        TESTS,
    ),
)
