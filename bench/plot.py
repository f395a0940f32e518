"""Charts as plain SVG: throughput by server and workload, and the speed of workloads."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from html import escape
from statistics import median

from bench.servers import IRONKV, REDIS_ALWAYS, REDIS_MEMORY, TITLES
from bench.throughput import Cell

SERIES = ((IRONKV, "#c2410c"), (REDIS_ALWAYS, "#64748b"), (REDIS_MEMORY, "#cbd5e1"))
WIDTH = 860
LEFT = 190
RIGHT = 120
TOP = 84
BAR = 14
GAP = 12


def throughput(cells: Sequence[Cell], caption: str) -> str:
    """Return an SVG with one group of bars per workload.

    Each pipeline depth has its own scale, because the rates differ widely.
    """
    group = BAR * len(SERIES) + GAP
    height = TOP + group * len(cells) + 16
    best = {
        depth: max(c.per_second(name) for c in cells if c.workload.pipeline == depth for name, _ in SERIES)
        for depth in {cell.workload.pipeline for cell in cells}
    }
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" font-family="sans-serif">',
        f'<rect width="{WIDTH}" height="{height}" fill="white"/>',
        _text(16, 26, "Commands per second", size=17),
        _text(16, 46, caption, color="#64748b", size=11),
        *_legend(),
    ]
    for i, cell in enumerate(cells):
        top = TOP + i * group
        workload = cell.workload
        label = f"{workload.operation}  {workload.clients} conn.  pipeline {workload.pipeline}"
        parts.append(_text(LEFT - 10, top + BAR * len(SERIES) / 2 + 4, label, anchor="end"))
        for j, (name, color) in enumerate(SERIES):
            rate = cell.per_second(name)
            length = (WIDTH - LEFT - RIGHT) * rate / best[workload.pipeline]
            y = top + j * BAR
            note = f"{rate:,.0f}" + (f"  (×{cell.ratio(name):.2f})" if name != IRONKV else "")
            parts.append(f'<rect x="{LEFT}" y="{y}" width="{length:.1f}" height="{BAR - 2}" fill="{color}"/>')
            parts.append(_text(LEFT + length + 6, y + BAR - 4, note, size=10, color="#334155"))
    return "\n".join([*parts, "</svg>"]) + "\n"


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


def _legend() -> list[str]:
    parts = []
    x = 16.0
    for name, color in SERIES:
        title = TITLES[name] + ("" if name == IRONKV else "  (×: IronKV to it)")
        parts.append(f'<rect x="{x:.0f}" y="58" width="12" height="12" fill="{color}"/>')
        parts.append(_text(x + 18, 68, title))
        x += 40 + 6.4 * len(title)
    return parts


def _text(
    x: float, y: float, words: str, *, anchor: str = "start", size: int = 12, color: str = "#0f172a"
) -> str:
    return (
        f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" font-size="{size}" fill="{color}">'
        f"{escape(words)}</text>"
    )
