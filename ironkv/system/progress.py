"""Progress of a node that loads its state, in words. The tools, the console and the log use the same."""

from __future__ import annotations

from collections.abc import Mapping

from ironkv.system.units import duration


def progress(percent: float, left_s: float) -> str:
    """Return the progress: `loading, 62 %, 8 s left`."""
    return f"loading, {percent:.0f} %, {duration(left_s)} left"


def progress_of(info: Mapping[str, str]) -> str:
    """Return the progress from INFO fields; empty if the node is not loading.

    A node that fetches its state from the others reports no percentage.
    """
    if info.get("loading") != "1":
        return ""
    try:
        return progress(float(info["loading_loaded_perc"]), float(info["loading_eta_seconds"]))
    except (KeyError, ValueError):
        return "loading"
