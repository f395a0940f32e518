"""Crash reports: scripts that ended a process, until the log has them as refused.

Reports come from the crash reporters of other members, and from this node's own file if it has crashed
itself. This node refuses the script at once (`Keyspace.reported_scripts`). The leader logs the report,
which refuses the script on every node, also on one that is down now.
"""

from __future__ import annotations

import contextlib
import json
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ironkv.node.crash_reporter import FILE
from ironkv.node.ports import files
from ironkv.peers import wire

if TYPE_CHECKING:
    from ironkv.node.replica import LocalReplica
    from ironkv.replication.batch import Batch
    from ironkv.resp.replies import Reply

log = logging.getLogger(__name__)


class CrashReports:
    """Reports that are not in the log yet. Implements `replication.deferred_reply.ReplyReceiver`."""

    def __init__(self, replica: LocalReplica) -> None:
        self._replica = replica
        self._keyspace = replica.keyspace
        self._file = Path(replica.settings.node.data_dir) / FILE
        self._saved = self._file.exists()
        self._keyspace.reported_scripts.update(_load(self._file))
        self._described: dict[str, Any] = {}
        self.batch: Batch | None = None
        self.pending = 0

    def receive(self, peer: str, crash: wire.ScriptCrash) -> None:
        """Refuse a script that ended another member."""
        if peer not in self._replica.links.peers or self._is_logged(crash.sha, crash.report):
            return
        reported = self._keyspace.reported_scripts
        if reported.get(crash.sha) != crash.report:
            reported[crash.sha] = crash.report
            log.warning("refusing script %s: %s", crash.sha.decode(), crash.report.decode("utf-8", "replace"))
        if not self._replica.loading:
            self.check()

    def check(self) -> None:
        """Log the reports if this node leads, else send them to the leader. Forget logged ones.

        The node calls this a few times a second.
        """
        keyspace, replica = self._keyspace, self._replica
        self._describe_cluster()
        for sha, report in [*keyspace.reported_scripts.items()]:
            if self._is_logged(sha, report):
                del keyspace.reported_scripts[sha]
        if not keyspace.reported_scripts:
            if self._saved:
                self._file.unlink(missing_ok=True)
                self._saved = False
        elif replica.leading:
            if not self.pending:
                reports = keyspace.reported_scripts.items()
                requests = [[b"IRONKV", b"REFUSE-SCRIPT", sha, report] for sha, report in reports]
                replica.proposals.write(self, requests, 0)
                replica.wake()
        elif leader := replica.leader():
            for sha, report in keyspace.reported_scripts.items():
                replica.links.send_frame(leader, wire.script_crash(sha, report))

    def _is_logged(self, sha: bytes, report: bytes) -> bool:
        keyspace = self._keyspace
        return report in (keyspace.refused_scripts.get(sha), keyspace.allowed_scripts.get(sha))

    def _describe_cluster(self) -> None:
        """Update the crash reporter's description of the other members if it has changed."""
        links, section = self._replica.links, self._replica.settings.tls
        description = {
            "name": links.cluster,
            "birth": links.incarnation,
            "secret": links.secret.hex(),
            "peers": links.peers,
            "tls": files(section) if section.cluster else None,
        }
        if links.peers and description != self._described:
            self._replica.script_activity.describe_cluster(description)
            self._described = description

    def deliver(self, replies: list[Reply]) -> None:
        """Count the replies: `check` looks at the state, and tries again."""
        self.pending -= len(replies)


def _load(file: Path) -> Iterator[tuple[bytes, bytes]]:
    with contextlib.suppress(FileNotFoundError):
        for line in file.read_bytes().splitlines():
            try:
                sha, report = json.loads(line)
                yield sha.encode(), report.encode()
            except (ValueError, TypeError, AttributeError):  # the power failed while it was written
                log.warning("%s has a line that cannot be read", file)
