"""Health check for nodes and proxies that are too old to work together with this version.

The handshake between nodes compares only the highest feature levels that they support. Two versions can
support the same level, a proxy has none, and a cluster may hold a lower one. This check compares the versions
and the held levels that the processes report. It makes `ironkv status` fail, and so it stops the loop of
docs/upgrade.md.
"""

import re
from collections.abc import Iterator, Sequence
from math import inf
from typing import Final

from ironkv.admin.diagnosis.findings import Finding, trouble
from ironkv.admin.diagnosis.node_status import NodeStatus, by_value
from ironkv.admin.diagnosis.proxy_checks import proxies_of

PREVIOUS_VERSION: Final = "1.0.0rc2"
"""The oldest version whose nodes and proxies work together with this one."""
PREVIOUS_LEVEL: Final = 7
"""Highest feature level of that version. A cluster must have reached it before a rolling upgrade."""


def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    versions = {node.id: node.info.get("ironkv_version", "") for node in nodes}
    versions |= {
        f"the proxy {each.name}": each.version for each in proxies_of(nodes) if each.state != "silent"
    }
    oldest = _release_order(PREVIOUS_VERSION)
    too_old = {name: version for name, version in versions.items() if () < _release_order(version) < oldest}
    if too_old:
        yield trouble(
            "versions",
            f"too old to work together with this version of IronKV: {by_value(too_old)}. Upgrade to "
            f"{PREVIOUS_VERSION} first, or stop all nodes and proxies for the upgrade: "
            "docs/upgrade.md#upgrade-from-an-older-version",
        )
    holding = [node for node in nodes if node.info.get("raft_holds_feature_level") == "1"]
    levels = {node.id: node.number("raft_feature_level") for node in holding}
    if too_low := {name: f"level {level}" for name, level in levels.items() if level < PREVIOUS_LEVEL}:
        yield trouble(
            "versions",
            f"the feature level is held too low for this version of IronKV: {by_value(too_low)}. Finish the "
            f"upgrade to {PREVIOUS_VERSION} first, so that the cluster has level {PREVIOUS_LEVEL}, or stop "
            "all nodes and proxies for the upgrade: docs/upgrade.md#upgrade-from-an-older-version",
        )


def _release_order(version: str) -> tuple[float, ...]:
    """Return `(1, 0, 0, 2)` for `1.0.0rc2+3f2a9c1`, `(1, 0, 0, inf)` for `1.0.0`, and `()` if unknown."""
    found = re.match(r"(\d{1,9})\.(\d{1,9})\.(\d{1,9})(?:rc(\d{1,9}))?", version)
    return tuple(inf if number is None else int(number) for number in found.groups()) if found else ()
