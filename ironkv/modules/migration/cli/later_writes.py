"""Checks that the import of an undo would not overwrite writes that the undo lacks.

An undo has the cluster's data as of one log entry, without a mistaken command. That entry is the last one of
a stopped node or of an archive, and the cluster may be further: clients may still be writing, or the archive
may lag. The cluster's log also grows without any client, for example with each election. So the import reads
the later entries, and asks the operator only if one of them has a write.
"""

import argparse
from collections.abc import Mapping
from contextlib import closing

from ironkv.admin.client.access import Access
from ironkv.cli.failure import confirm
from ironkv.cli.offline.log_listing import lines_of
from ironkv.cli.online.node_queries import read_status
from ironkv.cli.output import shown, utc_time, warn
from ironkv.modules.archive.store.source import NodeError, Source


def confirm_undo(access: Access, aux: Mapping[bytes, bytes], options: argparse.Namespace) -> None:
    """Ask for a confirmation unless the undo has the cluster's last write. Raises Refused.

    `aux` has the undo's last entry as `ironkv-index`, and for an archive the cluster's id as `ironkv-log-id`.
    """
    if doubt := _find_doubt(access, int(aux[b"ironkv-index"]), aux.get(b"ironkv-log-id", b"").decode()):
        warn(
            f"{doubt}. If clients have written since then, the import overwrites their writes: stop the "
            "clients, let the node or the archive catch up, and begin again"
        )
        confirm(options, "Import the data?")


def _find_doubt(access: Access, index: int, cluster_id: str) -> str:
    """Return why the cluster may have writes that its log up to `index` lacks, or an empty string."""
    ends = f"the undo ends at log entry {index:,}"
    cause = "the node no longer has the later entries, or is not up to date"
    try:
        with closing(Source([access], lambda: access.context)) as source:
            first = index + 1
            while (reply := source.read(first)).is_current:
                if cluster_id not in ("", source.cluster_id):
                    return f"{ends} of cluster {cluster_id}, but this is cluster {source.cluster_id}"
                if first > reply.applied:
                    return ""
                if not reply.entries:
                    break
                for entry in reply.entries:
                    stamp_ms, lines = lines_of(entry)
                    if line := next((line for line in lines if line.write), None):
                        command = shown(line.words[0])
                        return f"{ends}, but the cluster has got {command} at {utc_time(stamp_ms)}"
                first = reply.entries[-1].index + 1
    except NodeError as error:  # for example, this user may not read the entries
        cause = f"the later entries cannot be read ({error})"
    last = max(node.number("ironkv_journal_last_index") for node in read_status(access))
    return f"{ends}, but the cluster is at entry {last:,}, and {cause}" if last > index else ""
