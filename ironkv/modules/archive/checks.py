"""Health checks of `ironkv doctor` for the archives (continuous backups) of a cluster.

They report an archive whose uploads fail or lag, one whose snapshots or expiry fail, one that has a gap or
has lost objects, and a cluster without any backup.
"""

import shlex
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from ironkv.admin.diagnosis.findings import SINCE, Finding, Level, advice, fine, trouble
from ironkv.admin.diagnosis.health_checks import HealthChecks
from ironkv.admin.diagnosis.node_status import NodeStatus, fields
from ironkv.system.units import duration

LAG_S: Final = 60
"""Lag in seconds above which an archive is in trouble."""
SHOWN_S: Final = 86_400
"""Seconds for which a gap or a loss of objects is still reported, even after uploads have resumed."""
BACKUP_COUNTS_S: Final = 7 * 86_400
"""Seconds for which a backup file counts as a known backup."""


class _ArchiveView(NamedTuple):
    """What one node reports about one archive."""

    node: NodeStatus
    mark: dict[str, str]
    problem: str
    maintenance: str

    def number(self, name: str) -> float:
        """Return a field; 0 if the node's version lacks it."""
        return float(self.mark.get(name, 0))


def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    views: dict[str, list[_ArchiveView]] = {}
    for node in nodes:
        for field, text in node.info.items():
            if field.removeprefix("ironkv_archive").isdigit():
                problem = node.info.get(f"{field}_problem", "")
                view = _ArchiveView(node, fields(text), problem, node.info.get(f"{field}_maintenance", ""))
                views.setdefault(view.mark["name"], []).append(view)
    for name, seen in sorted(views.items()):
        yield _progress(name, seen)
        yield from _missing_points(name, seen)


def advise(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Advise the operator to take a backup, if no node knows of an archive or of a recent backup file."""

    def knows_backup(node: NodeStatus) -> bool:
        age_s = node.received_us / 1e6 - node.number("ironkv_last_backup_time")
        # A shard that has returned with empty disks uploads nothing, but its archive still exists.
        has_archive = "ironkv_archive0" in node.info or bool(node.config.get("archive.url"))
        return has_archive or age_s < BACKUP_COUNTS_S

    if nodes and not any(map(knows_backup, nodes)):
        yield advice(
            "backup",
            "no backup is known. Take one with `ironkv backup FILE`, or set archive.url on the nodes to back "
            "up continuously (docs/backup.md)",
        )


def _progress(name: str, seen: Sequence[_ArchiveView]) -> Finding:
    # The leader knows why its own uploader fails, while the other nodes only notice the silence.
    failing = sorted((each for each in seen if each.problem), key=lambda each: each.node.role != "leader")
    if failing:
        reason = failing[0].problem.rstrip(".")
        text = f"the cluster is not archived to {name}, according to {failing[0].node.id}: {reason}"
        return trouble("archive", f"{text}. {_remedy(name, seen)}")
    worst = max(seen, key=lambda each: each.number("lag_seconds"))
    lag_s = worst.number("lag_seconds")
    uploaded = int(worst.mark["uploaded_index"])
    if lag_s > LAG_S:
        text = (
            f"{name} is missing the writes of the last {duration(lag_s)}, according to the node "
            f"{worst.node.id}"
        )
        return trouble("archive", f"{text}. {_remedy(name, seen)}")
    if maintenance := next((each.maintenance for each in seen if each.maintenance), ""):
        return trouble("archive", f"{name} gets the new writes, but {maintenance}")
    if not uploaded:
        return fine("archive", f"{name} is waiting for the first snapshot to be uploaded")
    behind = f"is {lag_s:.1f} s behind" if lag_s else "has every write"
    return fine("archive", f"{name} {behind}, up to entry {uploaded:,}")


def _remedy(name: str, seen: Sequence[_ArchiveView]) -> str:
    configured = [each for each in seen if each.number("configured")]
    if not configured:
        return (
            "Check that `ironkv archive` is running, and read its log. If you no longer use this archive, "
            f"run `ironkv archive forget {shlex.quote(name)}`"
        )
    if lacking := [each.node.id for each in seen if not each.number("configured")]:
        return (
            "Uploads stop while a node without archive.url is the leader, so set archive.url on "
            f"{', '.join(lacking)} as well"
        )
    return (
        "For details, read the leader's log, or the log of `ironkv archive` if you run the uploader "
        "separately"
    )


def _missing_points(name: str, seen: Sequence[_ArchiveView]) -> Iterator[Finding]:
    now_s = max(each.node.received_us for each in seen) / 1e6
    loss_s = int(max(each.number("last_loss_time") for each in seen))
    if loss_s and now_s - loss_s < SHOWN_S:
        yield trouble(
            "archive",
            f"{name} was emptied or has lost objects. The uploader noticed this at {SINCE}, and has resumed "
            f"uploading. `ironkv archive list {shlex.quote(name)}` shows what can still be restored. "
            "Find out what deleted the "
            "objects, for example a lifecycle rule of the bucket. Then clear this error with `ironkv archive "
            f"forget {shlex.quote(name)}`, which does not stop the uploads",
            loss_s,
        )
    gap_s = int(max(each.number("last_gap_time") for each in seen))
    if gap_s and now_s - gap_s < SHOWN_S:
        text = (
            f"{name} has a gap: the nodes deleted log entries before they were uploaded, so the uploader "
            f"started over with a snapshot at {SINCE}. You cannot restore to a time inside the gap, which "
            f"`ironkv archive list {shlex.quote(name)}` shows. "
            "Unless a node had a corrupt journal, the uploads fell too far "
            "behind: raise journal.max_archive_backlog to survive longer outages of the object store"
        )
        yield Finding(Level.WARNING, "archive", text, gap_s)


CHECKS: Final = HealthChecks(of_loaded_nodes=[judge], of_whole_cluster=[advise])
