"""Health check for nodes and proxies that are too old to work together with this version.

The handshake between nodes compares only feature levels, and two versions can have the same level. This
check compares the versions that the processes report. It makes `ironkv status` fail, and so it stops the
loop of docs/upgrade.md.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from ironkv.admin.diagnosis.findings import Finding, trouble
from ironkv.admin.diagnosis.node_status import NodeStatus, by_value
from ironkv.admin.diagnosis.proxy_checks import proxies_of

PREVIOUS_VERSION: Final = "1.0.0rc1"
"""The oldest version whose nodes and proxies work together with this one."""


def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    versions = {node.id: node.info.get("ironkv_version", "") for node in nodes}
    versions |= {
        f"the proxy {each.name}": each.version for each in proxies_of(nodes) if each.state != "silent"
    }
    oldest = _minor_version(PREVIOUS_VERSION)
    too_old = {name: version for name, version in versions.items() if () < _minor_version(version) < oldest}
    if too_old:
        yield trouble(
            "versions",
            f"too old to work together with this version of IronKV: {by_value(too_old)}. Upgrade to "
            f"{PREVIOUS_VERSION} first, or stop all nodes and proxies for the upgrade: "
            "docs/upgrade.md#upgrade-from-an-older-version",
        )


def _minor_version(version: str) -> tuple[int, ...]:
    """Return `(0, 10)` for `0.10.0+3f2a9c1`, or an empty tuple for an unknown version."""
    found = re.match(r"(\d{1,9})\.(\d{1,9})\.", version)
    return tuple(map(int, found.groups())) if found else ()
