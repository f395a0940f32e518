"""State of all nodes of a cluster, queried at the same time."""

import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any, Final

from ironkv.admin.client.access import Access, StillLoading, Unreachable
from ironkv.admin.client.cluster_client import NoLeader
from ironkv.admin.client.connection import (
    Client,
    ErrorReply,
    InvalidReply,
    info,
    info_of_loading,
    mapped,
    maps,
)
from ironkv.admin.client.outcomes import is_rejected_login
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.errors import WAITING

ANSWER_S: Final = 3.0
_OUTAGE: Final = "this address is a proxy that cannot use a leader: "


def read_status(access: Access, *sections: str, parameters: Sequence[str] = ()) -> list[NodeStatus]:
    """Query the node of `access` and all members that it lists, and return their replies sorted by node id.

    `sections` are the arguments for INFO, and `parameters` are the patterns for CONFIG GET. A member that
    does not answer has the reason in `NodeStatus.why`. Raises Unreachable if the first node does not answer,
    and NoLeader if its address is a proxy without a leader.
    """
    first = ask_node(access, "", access.host, access.port, sections, parameters)
    if first.why.endswith("timed out"):
        first = replace(first, why=_ask_silent_proxy(access) or first.why)
    if first.why.startswith(_OUTAGE):
        raise NoLeader(f"{first.why}. For details, repeat this command with the address of a node")
    if first.why:
        raise Unreachable(first.why)
    # Behind a proxy or a load balancer, the first node has another address. A proxy also changes its INFO.
    asked = [each for each in first.members if each["id"] != first.id or _is_indirect(access, first, each)]
    with ThreadPoolExecutor(max(len(asked), 1)) as pool:
        answers = pool.map(
            lambda each: ask_node(access, each["id"], each["host"], each["port"], sections, parameters), asked
        )
        nodes = {member["id"]: answer for member, answer in zip(asked, answers, strict=True)}
    direct = nodes.get(first.id)
    if direct is None or direct.why or direct.info.get("run_id") != first.info.get("run_id"):
        nodes[first.id] = first  # only the given address leads to this node, as through a tunnel
    return sorted(nodes.values(), key=lambda each: each.id)


def _ask_silent_proxy(access: Access) -> str:
    """Return why the proxy at this address lets requests wait; empty if there is no such proxy.

    In an outage, the proxy answers only INFO, and only as the first request of a connection.
    """
    try:
        with replace(access, password=None).connect(timeout=ANSWER_S) as client:
            cause = info_of_loading(client).get("ironkv_proxy_outage")
    except OSError, InvalidReply:
        return ""
    return f"{_OUTAGE}{cause}" if cause else ""


def _is_indirect(access: Access, node: NodeStatus, listed: Mapping[str, Any]) -> bool:
    """Return whether `node` may have answered through a proxy, and should be queried directly, too."""
    if (listed["host"], listed["port"]) == (node.host, node.port):
        return False
    if len(node.members) > 1:
        return True
    # A single server in a container lists an address at which a stranger could get the password here.
    try:
        with access.connect(timeout=ANSWER_S) as client:
            client.call("IRONKV", "LEADER")
    except (OSError, ErrorReply, InvalidReply) as error:
        return "not available through the proxy" in str(error)
    return False


def ask_node(
    access: Access, node_id: str, host: str, port: int, sections: Sequence[str], parameters: Sequence[str]
) -> NodeStatus:
    """Query one node. If that fails, the result has the reason."""
    try:
        with access.connect(host, port, node_id, ANSWER_S) as client:
            # The first round trip takes longer. A loading node replies LOADING, but still answers INFO.
            (pong,) = client.pipeline([["PING"]])
            if _is_outage_of_proxy(pong):
                return NodeStatus(node_id, host, port, why=f"{_OUTAGE}{pong!s}")
            sent_us = _now_us()
            fields = info(client.call("INFO", *sections))
            back_us = _now_us()
            members = maps(client.call("RAFT", "MEMBERS"))
            config = _config(client, parameters)
    except StillLoading as error:
        if _is_outage_of_proxy(error.login_reply):
            return NodeStatus(node_id, host, port, why=f"{_OUTAGE}{error.login_reply}")
        node = _ask_loading(replace(access, password=None), node_id, host, port)
        if reason := str(error).partition(WAITING)[2]:  # a node that requires a login says no more than this
            return replace(node, info={**node.info, "ironkv_waits_for_operator": reason})
        return node
    except Unreachable as error:
        return NodeStatus(node_id, host, port, why=str(error), rejects_login=is_rejected_login(error))
    except (OSError, ErrorReply, InvalidReply) as error:
        why = f"{host}:{port}: {getattr(error, 'strerror', None) or error}"
        return NodeStatus(node_id, host, port, why=why, rejects_login=is_rejected_login(error))
    middle = (sent_us + back_us) // 2
    half = (back_us - sent_us) // 2
    return NodeStatus(
        fields.get("ironkv_node_id", node_id), host, port, fields, members, "", config, middle, half
    )


def _is_outage_of_proxy(reply: object) -> bool:
    """Return whether a reply to AUTH or PING is the error with which a proxy says why it has no leader.

    The proxy gives that error the code LOADING, so that client libraries retry. A node that is loading its
    data uses the same code, so only the text tells the two errors apart.
    """
    return isinstance(reply, ErrorReply) and str(reply).startswith(
        ("LOADING the proxy", "LOADING the leader")
    )


def _ask_loading(access: Access, node_id: str, host: str, port: int) -> NodeStatus:
    try:
        with access.connect(host, port, node_id, ANSWER_S) as client:
            fields = info_of_loading(client)
            members = maps(client.call("RAFT", "MEMBERS")) if "ironkv_node_id" in fields else []
    except (OSError, InvalidReply) as error:
        return NodeStatus(node_id, host, port, why=str(error))
    return NodeStatus(fields.get("ironkv_node_id", node_id), host, port, fields, members)


def _config(client: Client, parameters: Sequence[str]) -> dict[str, str]:
    try:
        return mapped(client.call("CONFIG", "GET", *parameters)) if parameters else {}
    except ErrorReply:  # NOPERM: the checks use what the user may read
        return {}


def _now_us() -> int:
    return time.time_ns() // 1000
