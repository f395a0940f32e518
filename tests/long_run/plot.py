"""The picture of a recording: latency, memory, open files and disk use over time, with the faults marked."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from math import ceil, log10
from statistics import median
from typing import Any, Final

from bench.plot import WIDTH, label
from tests.long_run.faults import FREEZE, FULL_DISK, KILL
from tests.long_run.growth import MB
from tests.long_run.recording import FAULT, FAULTS_BEGIN, MONTH_BEGINS, MOVE, Recording

LEFT: Final = 70
RIGHT: Final = WIDTH - 16
POINTS: Final = 360
"""Maximum number of points of a line. Each stands for all samples of its time."""
GREY: Final = "#64748b"
MARKS: Final = {KILL: "#dc2626", FREEZE: "#2563eb", FULL_DISK: "#ca8a04", MOVE: "#16a34a"}
FIRST_NODE: Final = ("first node", "#c2410c")
OTHER_NODE: Final = ("other nodes", "#94a3b8")
PROXY: Final = ("proxies", "#0f766e")
"""Name and color of each group of programs."""


class _Chart:
    """Panels below each other, with a common axis of time."""

    def __init__(self, recording: Recording) -> None:
        self._recording = recording
        self._end_s = recording.samples[-1]["at"]
        self.parts: list[str] = []
        self.bottom = 52.0
        """Lower edge of what is drawn so far."""
        self._groups: dict[int, list[dict[str, Any]]] = defaultdict(list)
        for sample in recording.samples:
            self._groups[int(POINTS * sample["at"] / self._end_s)].append(sample)

    def _x(self, at_s: float) -> float:
        return LEFT + (RIGHT - LEFT) * min(at_s / self._end_s, 1.0)

    def _heading(self, title: str, legend: Sequence[tuple[str, str]]) -> None:
        self.bottom += 30
        # The white band interrupts the dashed lines, which would otherwise cross the words.
        self.parts.append(f'<rect y="{self.bottom - 14}" width="{WIDTH}" height="20" fill="white"/>')
        self.parts.append(label(LEFT, self.bottom, title, size=13))
        x = float(RIGHT)
        for name, color in reversed(legend):
            x -= 6 * len(name) + 26
            self.parts.append(f'<rect x="{x}" y="{self.bottom - 9}" width="10" height="10" fill="{color}"/>')
            self.parts.append(label(x + 14, self.bottom, name, size=11))
        self.bottom += 10

    def _grid_line(self, y: float, text: str) -> None:
        self.parts.append(f'<path d="M{LEFT} {y:.1f}H{RIGHT}" stroke="#e2e8f0"/>')
        self.parts.append(label(LEFT - 8, y + 4, text, anchor="end", size=11))

    def _line(self, y_of: Callable[[list[dict[str, Any]]], float | None], color: str) -> None:
        points = [
            f"{self._x(samples[0]['at']):.1f},{y:.1f}"
            for samples in self._groups.values()
            if (y := y_of(samples)) is not None
        ]
        self.parts.append(f'<polyline points="{" ".join(points)}" fill="none" stroke="{color}"/>')

    def faults(self) -> None:
        events = self._recording.of_kind(FAULT) + self._recording.of_kind(MOVE)
        for family in sorted({event.get("family", MOVE) for event in events}):
            color = MARKS.get(family, GREY)
            times = [event["at"] for event in events if event.get("family", MOVE) == family]
            self.bottom += 14
            ticks = "".join(f"M{self._x(at_s):.1f} {self.bottom - 9}v10" for at_s in times)
            self.parts.append(f'<path d="{ticks}" stroke="{color}" stroke-width="1.5"/>')
            self.parts.append(label(LEFT - 8, self.bottom, family, anchor="end", size=11, color=color))

    def latency(self) -> None:
        lines = {("slowest", "#c2410c"): max, ("median", "#475569"): median}
        self._heading("Latency of the reads and writes of a client of the first proxy", [*lines])
        decade = 36
        self.bottom += 4.5 * decade

        def y_of_ms(ms: float) -> float:
            return self.bottom - decade * min(log10(max(ms, 1.0)), 4.5)

        for ms, text in ((1, "1 ms"), (10, "10 ms"), (100, "100 ms"), (1000, "1 s"), (10_000, "10 s")):
            self._grid_line(y_of_ms(ms), text)
        for (_, color), statistic in lines.items():

            def y_of(samples: list[dict[str, Any]], statistic: Any = statistic) -> float | None:
                times = [ms for sample in samples for ms in sample["times_ms"]]
                return y_of_ms(statistic(times)) if times else None

            self._line(y_of, color)

    def measure(self, title: str, measure: str, unit: int, height: int) -> None:
        """Draw one line for each program, with the highest value at each point."""
        highest: dict[str, float] = defaultdict(float)
        for sample in self._recording.samples:
            for program, found in sample["programs"].items():
                if measure in found:
                    highest[program] = max(highest[program], found[measure] / unit)
        groups = {program: _group_of(program) for program in highest}
        self._heading(title, [group for group in (FIRST_NODE, OTHER_NODE, PROXY) if group in groups.values()])
        self.bottom += height
        step = 5 * max(ceil(max(highest.values(), default=0) / 20), 1)
        for value in range(0, 5 * step, step):
            self._grid_line(self.bottom - height * value / (4 * step), str(value))
        for program in sorted(groups, key=lambda program: groups[program] != OTHER_NODE):

            def y_of(samples: list[dict[str, Any]], program: str = program) -> float | None:
                values = [
                    each["programs"][program][measure] for each in samples if program in each["programs"]
                ]
                return self.bottom - height * max(values) / unit / (4 * step) if values else None

            self._line(y_of, groups[program][1])

    def time_axis(self) -> None:
        for text in filter(self._recording.has_reached, (MONTH_BEGINS, FAULTS_BEGIN)):
            x = self._x(self._recording.time_of(text))
            self.parts.insert(
                0, f'<path d="M{x:.1f} 54V{self.bottom + 38}" stroke="{GREY}" stroke-dasharray="4"/>'
            )
            self.parts.append(label(x + 5, self.bottom + 36, text, size=11, color=GREY))
        minutes = int(self._end_s // 60)
        for minute in range(0, minutes + 1, max(5 * (minutes // 60), 5) if minutes > 15 else 1):
            text = f"{minute} min"
            self.parts.append(label(self._x(60 * minute), self.bottom + 18, text, anchor="middle", size=11))
        self.bottom += 48


def _group_of(program: str) -> tuple[str, str]:
    if program.startswith("proxy"):
        return PROXY
    is_first_of_shard = int(program.removeprefix("node")) % 3 == 1
    return FIRST_NODE if is_first_of_shard else OTHER_NODE


def draw(recording: Recording) -> str:
    """Return an SVG of a recording that has at least one sample."""
    chart = _Chart(recording)
    chart.faults()
    chart.latency()
    chart.measure("Memory, MB", "memory", MB, 140)
    chart.measure("Open files", "files", 1, 80)
    chart.measure("Data directory, MB", "disk", MB, 80)
    chart.time_axis()
    size = f"{WIDTH} {chart.bottom:.0f}"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {size}" font-family="sans-serif">',
        '<rect width="100%" height="100%" fill="white"/>',
        label(16, 26, "A long run", size=17),
        label(16, 44, recording.events[0]["text"], color=GREY, size=11),
        *chart.parts,
        "</svg>",
    ]
    return "\n".join(parts) + "\n"
