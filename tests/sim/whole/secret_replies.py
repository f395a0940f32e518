"""Requests whose replies may hold a password, in pipelines with writes.

No journal may hold such a reply, so after a failover it may be UNKNOWN. All other replies of the pipeline
must survive. `proxies` demands that for the applications of the proxy, and `checks` for the followers.
"""

import re
from typing import TYPE_CHECKING, Any, Final

from ironkv.state.machine.receipts import WITHHELD
from tests.sim.checks import must
from tests.sim.whole.callers import Request
from tests.sim.whole.sole_writer import SoleWriter, is_error
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    import random

    from tests.sim.whole.cluster import Cluster

ASKING: Final = (
    [b"CONFIG", b"GET", b"requirepass"],
    [b"ACL", b"GENPASS", b"372"],  # 93 digits, a length that no other value has
    [b"ACL", b"SETUSER", b"nobody", b"a-mistyped-password"],  # the error quotes the rule
)
SECRET: Final = re.compile(rb"\$11\r\nrequirepass\r\n|\$93\r\n[0-9a-f]{93}\r\n|a-mistyped-password")
"""Matches the encoded replies to `ASKING`, also if no client has ever received them."""
PING: Final = [b"PING", b"PONG"]
"""Request whose reply is a string. A status would be kept in any case."""
WRITE: Final = [b"INCR", b"counter of the asking client"]


def draw(chance: random.Random, write: list[bytes]) -> list[tuple[str, list[list[bytes]]]]:
    """Return the operations of a pipeline that asks for a secret, each as its kind and its commands.

    Only the last reply of an operation counts. That of a "secret" may be withheld. That of a "ping" is PONG,
    and that of a "push" is the reply to `write`. In a transaction, these two are the last element.
    """
    asking = chance.choice(ASKING)
    return chance.choice(
        (
            [("secret", [asking]), ("ping", [PING]), ("push", [write])],
            [("ping", [[b"MULTI"], asking, PING, [b"EXEC"]]), ("push", [write])],
            [("push", [[b"MULTI"], asking, write, [b"EXEC"]])],
        )
    )


class AskingClient(SoleWriter):
    """Client of the nodes. A follower answers most of its secrets itself, but forwards the invalid rule."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, "asking client")
        self._count = 0

    def _request(self) -> Request:
        operations = draw(self._chance, WRITE)
        return Request([command for _, commands in operations for command in commands], None)

    def take(self, request: Request) -> None:
        queued: list[list[bytes]] = []
        for command, reply in zip(request.commands, request.replies, strict=True):
            if reply == b"QUEUED":
                queued.append(command)
            elif command == [b"EXEC"] and isinstance(reply, list):
                self._check(queued[-1], reply[-1])
            else:
                self._check(command, reply)

    def _check(self, command: list[bytes], reply: Any) -> None:
        if command in ASKING:
            return
        # `checks` judges the error for a reply that is not kept, which tight limits allow.
        must(not is_error(reply, str(WITHHELD)), f"{self.name} is told {reply} for {command}")
        if command == WRITE and not isinstance(reply, Error):
            must(reply > self._count, f"{self.name} is told {reply} after {self._count}")
            self._count = reply
