"""Chooses the node through which a tool enters a cluster, if the operator has listed several."""

from collections.abc import Sequence
from typing import Final

from ironkv.admin.client.access import Access, StillLoading, Unreachable
from ironkv.admin.client.connection import ErrorReply, InvalidReply, info

PROBE_S: Final = 3.0
"""Seconds after which a silent endpoint is skipped. A frozen node still accepts connections."""


def choose_endpoint(endpoints: Sequence[Access]) -> Access:
    """Return the first endpoint that knows a leader, or else the first one that answers at all.

    A node that is loading, cut off or removed from the cluster still answers, but a backup or a status from
    that node would be out of date. It is only good enough during an outage, when no node knows a leader.

    A single endpoint is returned without connecting. Raises Unreachable, with the reason for each endpoint,
    if none of several answers and accepts the login.
    """
    if len(endpoints) == 1:
        return endpoints[0]
    without_leader = []
    failures = []
    for endpoint in endpoints:
        try:
            if _knows_leader(endpoint):
                return endpoint
            without_leader.append(endpoint)
        except Unreachable as error:
            failures.append(str(error))
    if without_leader:
        return without_leader[0]
    raise Unreachable("; ".join(failures))


def _knows_leader(endpoint: Access) -> bool:
    """Return whether a member knows a leader, or True if this user may not ask. Raises Unreachable."""
    try:
        with endpoint.connect(timeout=PROBE_S) as client:
            fields = info(client.call("INFO", "raft"))
        # A removed node goes on reporting the last leader that it has known.
        return bool(fields.get("raft_leader")) and fields.get("raft_member") != "0"
    except StillLoading:
        return False
    except ErrorReply as error:
        return error.code in ("NOPERM", "NOAUTH")
    except Unreachable:
        raise
    except (OSError, InvalidReply) as error:
        raise Unreachable(f"{endpoint.host}:{endpoint.port}: {error}") from None
