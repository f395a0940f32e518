"""Describes a starting node's progress in words, so that the tools, the web console and the log agree."""

from collections.abc import Mapping
from typing import Final

from ironkv.system.units import duration

CHECKING: Final = "checking the files"
"""Phase before the loading, in which no port is open yet (`storage.integrity_check`)."""
AWAITS_FOUNDING: Final = (
    "is empty, and waits for a cluster. If the cluster is new, run `ironkv members found`. If all its nodes "
    "have lost their data, use `ironkv restore`. Otherwise start the other nodes"
)
"""What the log, errors and tools say about a node that has no data, and has heard of no cluster."""
CATCHING_UP: Final = "catching up with the leader"
"""First phase of the warm-up that follows the loading (`features.health.warm_up`)."""


def progress(percent: float, left_s: float) -> str:
    """Return the progress: `loading, 62 %, 8 s left`."""
    return f"loading, {percent:.0f} %, {duration(left_s)} left"


def progress_of(info: Mapping[str, str]) -> str:
    """Return a node's loading progress as text, given its INFO fields. It is empty if the node has loaded.

    An example is `loading, 62 %, 8 s left`. The text is only `loading` if INFO has no percentage, as while
    the node fetches its data from other nodes.
    """
    if info.get("loading") != "1":
        return ""
    if "ironkv_waits_for_operator" in info:
        return "waiting for an operator: see `ironkv doctor`"
    try:
        return progress(float(info["loading_loaded_perc"]), float(info["loading_eta_seconds"]))
    except KeyError, ValueError:
        return "loading"
