"""Health checks of change feeds: warn if a feed drops its records, or a consumer group has missed some.

A client that reads a feed with XREAD can detect missed records itself, because each record names the previous
one. The consumers of a group cannot, because each of them only sees some of the records.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from typing import Final

from ironkv.admin.diagnosis.findings import Finding, fine, trouble, warning
from ironkv.admin.diagnosis.health_checks import HealthChecks
from ironkv.admin.diagnosis.node_status import RECENTLY, NodeStatus, fields

SUBJECT: Final = "change feeds"


def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    newest = max(nodes, key=lambda each: each.number("raft_applied_index"), default=None)
    if newest is None:
        return
    for number in count():
        if f"changefeed{number}" not in newest.info:
            return
        yield _judge_feed(newest.info, f"changefeed{number}")


def _judge_feed(info: Mapping[str, str], field: str) -> Finding:
    figures = fields(info[field])
    name = info[f"{field}_stream"]
    if figures["db"] != "0":
        name += f" in database {figures['db']}"
    if figures["dropping"] == "1":
        return trouble(
            SUBJECT,
            f"the change feed {name} drops all its records, because its key is not a stream or has used up "
            "its ids. Delete or rename the key; the next change creates the stream again",
        )
    if group := info.get(f"{field}_group_behind"):
        return warning(
            SUBJECT,
            f"the consumer group {group} has missed records of the change feed {name} {RECENTLY}: they were "
            f"trimmed before the group read them. Groups have missed {int(figures['missed']):,} in all. Add "
            "consumers, or send CHANGEFEED DROP and create the feed again with a higher MAXLEN. Changes "
            "between these two commands are not recorded. If the group is no longer used, remove it with "
            "XGROUP DESTROY",
        )
    return fine(SUBJECT, f"{name} holds {int(figures['length']):,} of {int(figures['maxlen']):,} records")


CHECKS: Final = HealthChecks(of_loaded_nodes=[judge])
