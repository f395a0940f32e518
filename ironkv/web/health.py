"""Health probes of one node, as Kubernetes and load balancers use them.

- `/livez`: the process works. If this probe fails, the process should be restarted. A full disk or a lost
  majority does not fail this probe, because a restart would repair neither.
- `/readyz`: the node can serve clients.
- `/leader`: the node is ready, and is the leader.

Whether the cluster as a whole needs an operator is a different question, which `web.findings` answers.
"""

from collections.abc import Mapping
from math import inf
from typing import Any, Final

from ironkv.system import clock
from ironkv.system.progress import progress

LOOP_BLOCKED_S: Final = 30.0
"""Seconds for which the node's event loop must be blocked before the liveness probe fails."""

_RECOVERING: Final = "recovering: the node started with an empty data directory, and has not caught up yet"

Checks = dict[str, str]
"""Result by check: an empty string if passed, otherwise the problem."""


def liveness(silent_s: float) -> Checks:
    """Check that the node's event loop runs. `silent_s` is the seconds since it last ran its timer."""
    stuck = (
        f"the node's event loop has not responded for {silent_s:.0f} s" if silent_s > LOOP_BLOCKED_S else ""
    )
    return {"loop": stuck}


def readiness(stats: Mapping[str, Any]) -> Checks:
    """Check whether the node can serve clients."""
    raft = stats["raft"]
    if stats["loading"]:
        return {"loaded": progress(100 * stats["recovered"], stats["loading_left_s"])}
    return {
        "loaded": stats["snapshot"]["difference"] if stats["snapshot"]["suspect"] else "",
        "running": "stopping" if stats["stopping"] else "",
        "leader": _leader(stats),
        "complete": _RECOVERING if raft["fresh"] else "",
        "warm": stats["warm_up"]["work"] if stats["warm_up"]["delays_readiness"] else "",
        **_history(stats),
    }


class DelayedReadiness:
    """Readiness that begins some time after the node has first passed the probe: `/readyz?min_ready_s=30`.

    Kubernetes before 1.34 ignores `minReadySeconds` for pods that start in parallel, and stops the next node
    as soon as this one is ready. The delay applies once. A probe's `successThreshold` would apply again after
    each election, and take all nodes out of their service for that long.
    """

    def __init__(self) -> None:
        self._first_s = inf
        """Monotonic time at which the node first passed the probe."""

    def checks(self, stats: Mapping[str, Any], wait_s: int) -> Checks:
        checks = readiness(stats)
        if failures(checks):
            return checks
        now_s = clock.boot_s()
        # No other node could serve the clients of a cluster's only voter while it waits.
        self._first_s = -inf if stats["raft"]["reads_alone"] else min(self._first_s, now_s)
        if (ready_s := now_s - self._first_s) < wait_s:
            checks["settled"] = f"ready for {int(ready_s)} s, and min_ready_s is {wait_s}"
        return checks


def _leader(stats: Mapping[str, Any]) -> str:
    """Return why the node is not ready for lack of a leader, or "" if it has a leader or needs none.

    A cluster's only voter needs no leader to serve reads.
    """
    if stats["raft"]["leader"] or stats["raft"]["reads_alone"]:
        return ""
    if stats["snapshot"]["journal_waits"]:
        return "no leader is known, and the disk is full"
    if obstacle := stats["raft"]["obstacle"]:
        return f"no leader is known, and this node {obstacle}"
    return "no leader is known"


def _history(stats: Mapping[str, Any]) -> Checks:
    """Check that a node of a shard has not stopped serving."""
    shards = stats.get("shards")
    return {"history": shards["stopped"]} if shards else {}


def leadership(stats: Mapping[str, Any]) -> Checks:
    """Check whether a load balancer should send writes to this node."""
    leads = stats["raft"]["role"] == "leader"
    return {
        **readiness(stats),
        "role": "" if leads else f"the leader is {stats['raft']['leader'] or 'unknown'}",
    }


def failures(checks: Checks) -> Checks:
    """Return the failed checks."""
    return {name: why for name, why in checks.items() if why}


def report(what: str, checks: Checks) -> str:
    """Return the checks in the format of Kubernetes' `?verbose`."""
    lines = [f"[-]{name} failed: {why}" if why else f"[+]{name} ok" for name, why in checks.items()]
    verdict = "failed" if failures(checks) else "passed"
    return "\n".join([*lines, f"{what} check {verdict}", ""])
