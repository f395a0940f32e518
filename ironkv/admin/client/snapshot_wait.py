"""Waits for the reply to a command that takes a snapshot, and times out only if the snapshot stalls.

The node replies when the snapshot is complete, which can take an hour on a large and busy node, so a fixed
timeout does not work. While the command runs, a second connection reads the snapshot's progress from INFO.
"""

import time
from collections.abc import Callable
from typing import Final

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Argument, Client, ErrorReply, InvalidReply, Reply, info

STALLED_S: Final = 600.0
"""Seconds without any visible progress after which the wait times out."""
POLL_S: Final = 1.0


class SnapshotWait:
    """Waits for one snapshot on `node`, and calls `report` with the completed fraction, from 0 to 1."""

    def __init__(self, node: Access, report: Callable[[float], None]) -> None:
        self._node = node
        self._report = report
        self._steps = ""
        self._progressed_s = time.monotonic()
        self._may_ask = True

    def call(self, client: Client, *command: Argument) -> Reply:
        """Send a command that takes a snapshot, and return its reply.

        Raises ErrorReply and OSError, including TimeoutError after `STALLED_S` seconds without progress. A
        callback that was set with `Client.wait_while` can also abort the wait.
        """
        with client.polling(self._poll, POLL_S):
            return client.call(*command)

    def _poll(self) -> None:
        """Read the progress. Raises TimeoutError if there has been none for too long."""
        fields = self._read_info() if self._may_ask else {}
        now_s = time.monotonic()
        steps = fields.get("ironkv_snapshot_steps", self._steps)
        if steps != self._steps:
            self._steps = steps
            self._progressed_s = now_s
            self._report(float(fields["current_fork_perc"]) / 100)
        if now_s - self._progressed_s > STALLED_S:
            advice = (
                "see the node's log"
                if self._may_ask
                else "the user needs the permission +info to see the progress"
            )
            raise TimeoutError(f"the snapshot has shown no progress for {STALLED_S:g} s: {advice}")

    def _read_info(self) -> dict[str, str]:
        try:
            with self._node.connect() as client:
                return info(client.call("INFO", "persistence"))
        except ErrorReply as error:
            self._may_ask = error.code != "NOPERM"
        except OSError, InvalidReply:
            pass  # the node may only refuse further connections
        return {}
