"""Crash reports: refuses a script that has crashed a node, and brings the report into the log.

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
from typing import Final

from ironkv.features.scripts.crash_reporter import FILE
from ironkv.features.scripts.script_activity import ClusterAccess, ScriptActivity
from ironkv.replication.batch import ReplyReceiver
from ironkv.replication.group import STORAGE_INTERVAL_S
from ironkv.replication.peers import wire
from ironkv.resp.replies import Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports, serves
from ironkv.server.server import Fields, Server
from ironkv.state.commands.scripting.refused_scripts import refused
from ironkv.state.commands.table import Args
from ironkv.state.machine.items import cost_of_size

log = logging.getLogger(__name__)

REPORTS_MAX: Final = 100
"""Maximum number of reports that are logged at once."""


class CrashReports(Feature):
    """Reports that are not in the log yet."""

    def __init__(self, server: Server, activity: ScriptActivity) -> None:
        super().__init__(server)
        self._activity = activity
        self._file = Path(self.settings.node.data_dir) / FILE
        self._saved = self._file.exists()
        self.keyspace.reported_scripts.update(_load(self._file))
        self._described: ClusterAccess | None = None
        self._receiver = ReplyReceiver()
        """Receiver that ignores the replies. `check` submits a report again until the state has it."""
        self.group.events.script_crash.subscribe(self.receive)
        self.group.cron.every(STORAGE_INTERVAL_S, self.check)

    @serves("IRONKV|REFUSED-SCRIPTS")
    def refused_scripts(self, client: Client, args: Args) -> Reply:
        """Return a map from the SHA-1 of each refused script to its report."""
        return {sha: report for sha, report in refused(self.keyspace).items()}  # noqa: C416  (its type)

    @reports("memory")
    def _info(self) -> Fields:
        yield "ironkv_refused_scripts", len(refused(self.keyspace))

    def receive(self, peer: str, crash: wire.ScriptCrash) -> None:
        """Refuse a script that ended another member."""
        if peer not in self.group.links.peers or self._is_logged(crash.sha, crash.report):
            return
        reported = self.keyspace.reported_scripts
        if reported.get(crash.sha) != crash.report:
            reported[crash.sha] = crash.report
            log.warning("refusing script %s: %s", crash.sha.decode(), crash.report.decode("utf-8", "replace"))
        if not self.group.loading:
            self.check()

    def check(self) -> None:
        """Forget the reports that are in the log. Log the others, or send them to the leader."""
        keyspace = self.keyspace
        group = self.group
        self._describe_cluster()
        for sha, report in [*keyspace.reported_scripts.items()]:
            if self._is_logged(sha, report):
                del keyspace.reported_scripts[sha]
        if not keyspace.reported_scripts:
            if self._saved:
                self._file.unlink(missing_ok=True)
                self._saved = False
        elif group.leading:
            if not self._receiver.pending:
                # Reports bypass admission. If one were refused for lack of room, the script could crash the
                # next node, too.
                for sha, report in [*keyspace.reported_scripts.items()][:REPORTS_MAX]:
                    request = [b"IRONKV", b"REFUSE-SCRIPT", sha, report]
                    group.submit(self._receiver, [request], cost_of_size(len(report)), 0)
        elif leader := group.leader():
            for sha, report in keyspace.reported_scripts.items():
                group.links.send_frame(leader, wire.script_crash(sha, report))

    def _is_logged(self, sha: bytes, report: bytes) -> bool:
        scripts = self.keyspace.tables.refused_scripts
        return report in (scripts.refused.get(sha), scripts.allowed.get(sha))

    def _describe_cluster(self) -> None:
        """Update the crash reporter's description of the other members if it has changed."""
        links = self.group.links
        section = self.settings.tls
        files = section.files if section.cluster else None
        description = ClusterAccess(
            links.cluster, links.incarnation, [each.hex() for each in links.secrets], {**links.peers}, files
        )
        if links.peers and description != self._described:
            self._activity.describe_cluster(description)
            self._described = description


def _load(file: Path) -> Iterator[tuple[bytes, bytes]]:
    with contextlib.suppress(FileNotFoundError):
        for line in file.read_bytes().splitlines():
            try:
                sha, report = json.loads(line)
                yield sha.encode(), report.encode()
            except (ValueError, TypeError, AttributeError):  # the power failed while it was written
                log.warning("%s has a line that cannot be read", file)
