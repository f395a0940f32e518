"""Checks of certificates, secrets and ACL files: expiry, differences, and unfinished rotations."""

import shlex
from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import Final

from ironkv.admin.diagnosis.findings import Finding, advice, fine, trouble, warning
from ironkv.admin.diagnosis.node_status import NodeStatus

SECRETS: Final = (
    (
        "cluster.secret",
        "cluster_secret",
        trouble,
        "Nodes with different secrets cannot connect to each other",
    ),
    ("http.token", "http_token", warning, "The console cannot show nodes that have a different token"),
    (
        "server.requirepass",
        "password",
        trouble,
        "Clients need a different password, or none, depending on the node",
    ),
)
"""Secrets that all nodes must share: setting, name in INFO, severity, and what follows from a difference."""
EXPIRING: Final = {
    "certificate": "its certificate",
    "client_certificate": "its client certificate",
    "authority": "its CA certificate",
}
"""Words for each certificate whose validity a node reports, by its name in INFO."""
RENEWAL: Final = (
    "In the production setup, run `ironkv init`, and then `ironkv install` with each machine's new bundle: "
    "see docs/production.md#change-a-setting-or-renew-the-certificates. Otherwise replace the files"
)
DAY_S: Final = 86_400
SOON_S: Final = 14 * DAY_S
SOON_SHARE: Final = 0.2
"""Fraction of its lifetime that a certificate must have left to avoid a warning, if less than `SOON_S`.

Automatic renewal usually happens when a third is left, so short-lived certificates normally stay above it.
"""


def judge(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    yield from _secrets(there)
    yield from _rotation(there)
    yield from _certificates(there)
    yield from _outdated_settings(there)
    yield from _unstored_users(there)


def judge_unreachable(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Report the nodes that cannot be asked for their certificates, because these have expired."""
    for node in nodes:
        if is_expiry(node.why):
            yield trouble("certificates", f"{node.id}: its certificate has expired. {RENEWAL}").about(node.id)


def is_expiry(error: str) -> bool:
    """Return whether the text of a connection's error is that of OpenSSL for an expired certificate."""
    return "certificate has expired" in error


def _secrets(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Compare secrets by their fingerprints. Two nodes need one in common.

    A node also accepts the previous secret during a rotation, and the decoded text of a secret that was saved
    with a byte order mark.
    """
    has_one_cluster_secret = len({node.info.get("host_cluster_secret") for node in there}) == 1
    for name, field, report, result in SECRETS:
        if field == "password" and not has_one_cluster_secret:
            continue  # the fingerprints of passwords depend on that secret
        marks = {node.id: mark for node in there if (mark := node.info.get(f"host_{field}"))}
        accepted = [
            {marks[node.id]}
            | {node.info.get(f"host_{form}_{field}", "none") for form in ("previous", "decoded")} - {"none"}
            for node in there
            if node.id in marks
        ]
        if any(one.isdisjoint(other) for one, other in combinations(accepted, 2)):
            groups = [
                ", ".join(node for node in marks if marks[node] == mark) for mark in sorted({*marks.values()})
            ]
            yield report(
                "secrets",
                f"{name} is not the same on {' and on '.join(groups)}. {result}. Set the same value on "
                "all nodes",
            )


def _rotation(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Remind the operator of the last step of a rotation. That is only advice, because clients need time."""
    for node in there:
        if names := node.info.get("host_previous_settings"):
            yield advice(
                "secrets",
                f"{node.id} still has {names.replace(',', ', ')} in its settings. Once all nodes and clients "
                "have the new values, remove the previous ones",
            )


def _outdated_settings(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Report the ACL users whose definition in the nodes' settings differs from that in the cluster.

    The finding is only advice, and not a warning, because every ACL SETUSER causes such a difference.
    """
    differing = {node.id: names for node in there if (names := node.info.get("users_differing_from_file"))}
    if differing:
        users = sorted({name for names in differing.values() for name in names.split()})
        yield advice(
            "users",
            f"the settings of {', '.join(differing)} have other passwords or rules than the cluster for "
            f"these users: {', '.join(users)}. That is normal after ACL SETUSER or DELUSER, and until all "
            "nodes have restarted with an edit. The cluster's users are in effect, but a restore would "
            "apply the users of the settings",
        )


def _unstored_users(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    for node in there:
        if node.info.get("users_not_adopted") == "restore":
            yield warning(
                "users",
                f"{node.id}: the restored cluster has not adopted the users of the settings, and refuses "
                "changes of users. Start all nodes with the same users and requirepass",
            )
        elif names := node.info.get("users_only_in_former_settings"):
            # The nodes cannot tell a removed line from settings that are older than that line.
            yield warning(
                "users",
                f"{node.id}: these users are not in its settings, but can still log in: "
                f"{', '.join(names.split())}. If you have removed them, send "
                f"`ACL DELUSER {shlex.join(names.split())}`. Otherwise add them to its settings",
            )
        elif "users_not_adopted" in node.info:
            yield warning(
                "users",
                f"{node.id}: its settings have other users than those that the cluster last took from most "
                "nodes, and have no effect. Restart all nodes with the same users. If you use an aclfile, "
                "ACL SAVE can overwrite it with the cluster's users instead",
            )
        # A node that has started empty does not know yet whether the cluster has users.
        if "users_only_in_file" in node.info and not (node.loading or node.is_recovering):
            yield warning(
                "users",
                f"{node.id}: the users in its settings apply only to this node, because the cluster has no "
                "users yet. Give the leader the same users in its settings, and complete any upgrade",
            )


def certificate_rejection(node: NodeStatus) -> str:
    """Return why the other nodes reject this node's certificate, with the remedy; empty if they do not.

    A node tests its certificate against its own trusted CAs and the names that it knows for itself. The other
    nodes may be configured differently, so a failed test often does not prove that they reject the
    certificate. So the failure is reported only if the node says that the rejection is certain, or if the
    node has no connection to any other member.
    """
    others = [each for each in node.members if each["id"] != node.id]
    is_cut_off = bool(others) and not any(each["online"] for each in others)
    if is_cut_off or node.info.get("host_tls_rejection_is_certain") == "1":
        return node.info.get("host_tls_rejection", "")
    return ""


def _certificates(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    lasting = []
    has_problem = False
    for node in there:
        if error := node.info.get("host_tls_reload_error"):
            has_problem = True
            yield trouble(
                "certificates",
                f"{node.id} keeps its old certificates, because it cannot load the new files: {error}",
            )
        if rejection := certificate_rejection(node):
            has_problem = True
            yield trouble("certificates", f"{node.id}: {rejection}").about(node.id)
        for field, what in EXPIRING.items():
            begin, end = (node.number(f"host_tls_{field}_not_{side}") for side in ("before", "after"))
            left = end - node.number("host_clock_usec") / 1e6
            if end < 0:
                continue
            is_soon = left < min(SOON_S, SOON_SHARE * (end - begin))
            has_problem |= is_soon
            remedy = RENEWAL if field == "certificate" else "Replace the files"
            if left <= 0:
                yield trouble(
                    "certificates",
                    f"{node.id}: {what} expired {_period(-left)} ago, so connections fail. {remedy}",
                )
            elif is_soon:
                yield warning("certificates", f"{node.id}: {what} expires in {_period(left)}. {remedy}")
            else:
                lasting.append(left)
    if lasting and not has_problem:
        yield fine("certificates", f"the next one expires in {_period(min(lasting))}")


def _period(seconds: float) -> str:
    if seconds >= 2 * DAY_S:
        return f"{seconds / DAY_S:,.0f} days"
    return f"{seconds / 3600:.0f} hours" if seconds >= 7200 else f"{seconds / 60:.0f} min"
