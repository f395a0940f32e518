"""Wait for a node's snapshot, for as long as it makes progress.

The reply to a command that takes a snapshot comes at its end, which may be an hour later on a large and busy
node. Meanwhile, a second connection reads the progress from INFO.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Argument, Client, ErrorReply, InvalidReply, Reply, info

STALLED_S: Final = 600.0
"""Seconds without any visible progress after which the wait times out."""
POLL_S: Final = 1.0


class SnapshotWait:
    """Wait for one snapshot. `report` gets the share that is encoded, from 0 to 1."""

    def __init__(self, node: Access, report: Callable[[float], None]) -> None:
        self._node = node
        self._report = report
        self._steps = ""
        self._progressed_s = time.monotonic()
        self._may_ask = True

    def call(self, client: Client, *command: Argument) -> Reply:
        """Send a command that takes a snapshot, and return its reply. Raises ErrorReply, OSError.

        The client's own rule for a silent node applies, too, if it has one (`Client.wait_while`).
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
        except (OSError, InvalidReply):
            pass  # the node may only refuse further connections
        return {}
