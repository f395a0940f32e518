"""The chart of latency over time in the documentation, as plain SVG."""

from collections.abc import Mapping, Sequence
from html import escape
from math import log10

WIDTH = 860
TOP = 84
GAP = 12


def latencies(found: Mapping[str, Mapping[str, Sequence[float]]], event_share: float, caption: str) -> str:
    """Return an SVG of latencies in ms by server and phase, with the phases side by side on a log scale.

    `event_share` is the part of each phase, from 0 to 1, that comes before its event.
    """
    left = 70
    top = TOP + 16
    decade = 60
    bottom = top + 4 * decade
    height = bottom + 16
    phases = list(next(iter(found.values())))
    width = (WIDTH - left - 16) / len(phases)

    def y_of(ms: float) -> float:
        return bottom - decade * (log10(min(max(ms, 0.1), 1000)) + 1)

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" font-family="sans-serif">',
        f'<rect width="{WIDTH}" height="{height}" fill="white"/>',
        label(16, 26, "Latency over time, while the server does its own work", size=17),
        label(16, 46, caption, color="#64748b", size=11),
    ]
    for ms in (0.1, 1, 10, 100, 1000):
        parts.append(f'<path d="M{left} {y_of(ms):.1f}H{WIDTH - 16}" stroke="#e2e8f0"/>')
        parts.append(label(left - 8, y_of(ms) + 4, f"{ms:g} ms", anchor="end", size=11))
    for i, name in enumerate(phases):
        x = left + width * i + (width - GAP) * event_share
        parts.append(f'<path d="M{x:.1f} {top - 16}V{bottom}" stroke="#64748b" stroke-dasharray="4"/>')
        parts.append(label(x + 5, top - 6, name))
    for j, ((server, row), color) in enumerate(zip(found.items(), ("#c2410c", "#475569"), strict=False)):
        parts.append(f'<rect x="{left + 80 * j}" y="58" width="12" height="12" fill="{color}"/>')
        parts.append(label(left + 80 * j + 18, 68, server))
        for i, timeline in enumerate(row.values()):
            step = (width - GAP) / len(timeline)
            points = (f"{left + width * i + step * at:.1f},{y_of(ms):.1f}" for at, ms in enumerate(timeline))
            parts.append(f'<polyline points="{" ".join(points)}" fill="none" stroke="{color}"/>')
    return "\n".join([*parts, "</svg>"]) + "\n"


def label(
    x: float, y: float, words: str, *, anchor: str = "start", size: int = 12, color: str = "#0f172a"
) -> str:
    """Return an SVG element with these words. `y` is their baseline."""
    return (
        f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" font-size="{size}" fill="{color}">'
        f"{escape(words)}</text>"
    )
