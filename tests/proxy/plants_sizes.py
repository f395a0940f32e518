"""Planted bugs in the handling of large requests (`tools/mutate`)."""

from tests.mutation.plant import Plant

LARGE = ("tests/proxy/test_large_requests.py",)

PLANTS = (
    Plant(
        "large requests: the rest of a refused request is parsed as requests",
        "resp/parser.py",
        "if exact.is_amid_request:",
        "if False:",
        LARGE,
    ),
    Plant(
        "large requests: the proxy forgets that a refused request was a WATCH",
        "proxy/client/connection_state.py",
        "return args[0].request if type(args[0]) is RejectedName else args",
        "return args",
        LARGE,
    ),
    Plant(
        "large requests: the proxy refuses by outdated limits",
        "proxy/client/size_check.py",
        "if tracker.confirmed_poll < self._poll:",
        "if False:",
        LARGE,
    ),
    Plant(
        "large requests: a link buffers all that the node has not read",
        "proxy/cluster/link.py",
        "        self._is_full = True\n",
        "        pass\n",
        LARGE,
    ),
)
