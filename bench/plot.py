"""The chart of the documentation as plain SVG: the speed of each workload."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from html import escape
from statistics import median

WIDTH = 860
RIGHT = 120
TOP = 84
BAR = 14
GAP = 12


def speeds(found: Mapping[str, Mapping[str, Sequence[float]]], caption: str) -> str:
    """Return an SVG of speeds by workload and style: a bar to the median of the rounds, and their range."""
    styles = dict(zip(next(iter(found.values())), ("#c2410c", "#fdba74"), strict=True))
    group = (BAR + 2) * len(styles) + GAP
    left = 110
    height = TOP + group * len(found) + 8
    unit = (WIDTH - left - RIGHT) / max(1.0, *(max(each) for row in found.values() for each in row.values()))
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" font-family="sans-serif">',
        f'<rect width="{WIDTH}" height="{height}" fill="white"/>',
        _text(16, 26, "Speed of IronKV's leader, as a share of the speed of Redis", size=17),
        _text(16, 46, caption, color="#64748b", size=11),
        f'<path d="M{left + unit:.1f} {TOP - 8}V{height - 12}" stroke="#64748b" stroke-dasharray="4"/>',
        _text(left + unit, 68, "Redis", anchor="middle"),
    ]
    for j, (style, color) in enumerate(styles.items()):
        parts.append(f'<rect x="{left + 80 * j}" y="58" width="12" height="12" fill="{color}"/>')
        parts.append(_text(left + 80 * j + 18, 68, style))
    for i, (name, row) in enumerate(found.items()):
        parts.append(_text(left - 10, TOP + i * group + BAR + 5, name, anchor="end"))
        for j, (style, color) in enumerate(styles.items()):
            y = TOP + i * group + j * (BAR + 2)
            middle = median(row[style])
            low = left + unit * min(row[style])
            high = left + unit * max(row[style])
            parts.append(
                f'<rect x="{left}" y="{y}" width="{unit * middle:.1f}" height="{BAR}" fill="{color}"/>'
            )
            parts.append(f'<path d="M{low:.1f} {y + BAR / 2}H{high:.1f}" stroke="#0f172a"/>')
            parts.append(_text(high + 6, y + BAR - 3, f"{middle:.2f}", size=10, color="#334155"))
    return "\n".join([*parts, "</svg>"]) + "\n"


def _text(
    x: float, y: float, words: str, *, anchor: str = "start", size: int = 12, color: str = "#0f172a"
) -> str:
    return (
        f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" font-size="{size}" fill="{color}">'
        f"{escape(words)}</text>"
    )
