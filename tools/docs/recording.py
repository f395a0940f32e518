"""Recording of a failover: `python -m tools.docs.recording` writes docs/images/failover.svg.

The program runs the `console` blocks of the README in a new folder, and records the block below `MARK`. So
readers see the very commands that they can copy. It needs redis-cli, and the README's ports must be free.

The picture is an SVG file that CSS animates. Git hosts show that as an image, and run no scripts in it. Each
line of output appears after the time that it really took. Only the pause in front of each command is added.
"""

import contextlib
import html
import os
import pty
import re
import subprocess
import sys
import tempfile
import time
import unicodedata
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).resolve().parents[2]
PICTURE: Final = ROOT / "docs" / "images" / "failover.svg"
MARK: Final = "<!-- not run here: tools/docs/recording.py "
"""Beginning of the comment in front of the block that is recorded."""
FIRST_PORT: Final = 6379
"""First port of the cluster that the files in config/ describe. Its proxy has 6385 and 6386."""
START: Final = "ironkv cluster start"
"""What the README's `./start_cluster.sh start` runs once it has installed IronKV."""
PROMPT: Final = "$ "
_NOT_RUN: Final = re.compile(r"<!-- not run here: tests/[^\n]*\n```.*?\n```\n", re.DOTALL)
"""A block that a test checks, such as an example whose output needs an application."""
KILLED: Final = "killed the leader"
"""Line that the README's command prints when it has sent the signal."""

PAUSE_S: Final = 1.5
"""Seconds in front of each command, in which a viewer reads the output of the previous one."""
LAST_PAUSE_S: Final = 6.0
"""Seconds for which the complete picture stays before the animation begins again."""
COLUMN_PX: Final = 8.4
ROW_PX: Final = 19
MARGIN_PX: Final = 16
STYLE: Final = """\
text { font: 14px ui-monospace, Menlo, Consolas, "DejaVu Sans Mono", monospace; white-space: pre; }
text { fill: #b6bfca; animation: %.2fs step-end infinite; }
.command { fill: #ffffff; font-weight: bold; }
.count { fill: #7ee787; }
.killed { fill: #ff7b72; font-weight: bold; }
@media (prefers-reduced-motion: reduce) { text { animation: none !important; } }"""


class Line(NamedTuple):
    """A line on the terminal."""

    at_s: float
    """Seconds from the beginning of the recording."""
    text: str


class RecordingFailed(Exception):
    """The run has not shown what the README says."""


def with_first_port(port: int, text: str) -> str:
    """Return the README or a settings file with the ports of the cluster moved to begin at `port`."""
    return re.sub(r"\b63(79|8[0-6])\b", lambda shown: str(port + int(shown[0]) - FIRST_PORT), text)


def prepare_checkout(folder: Path, port: int = FIRST_PORT) -> str:
    """Copy the settings of the README's cluster into `folder`, and return the README. Both use `port`."""
    (folder / "config").mkdir()
    for file in (*(ROOT / "config").glob("node*.toml"), *(ROOT / "config").glob("*-port")):
        (folder / "config" / file.name).write_text(with_first_port(port, file.read_text()))
    return with_first_port(port, (ROOT / "README.md").read_text())


def commands_in(text: str) -> list[str]:
    text = _NOT_RUN.sub("", text)
    return [line.removeprefix(PROMPT) for line in text.splitlines() if line.startswith(PROMPT)]


def split_commands(readme: str) -> tuple[list[str], list[str], list[str]]:
    """Return the commands in front of the recorded block, those in it, and those behind it."""
    before, _, rest = readme.partition(MARK)
    block, _, after = rest.partition("\n```\n")
    return commands_in(before), commands_in(block), commands_in(after)


def record(readme: str, folder: Path, programs: Path) -> list[Line]:
    """Run the README's commands in `folder`, and return the lines of the recorded ones.

    `programs` is the directory with `ironkv`. Raises RecordingFailed and CalledProcessError.
    """
    environment = {name: value for name, value in os.environ.items() if not name.startswith("IRONKV_")}
    environment["PATH"] = f"{programs}:{environment['PATH']}"

    def run_unseen(commands: Sequence[str]) -> None:
        script = "\n".join(commands)
        subprocess.run(
            ["bash", "-ec", script], cwd=folder, env=environment, stdout=subprocess.DEVNULL, check=True
        )

    preparation, recorded, cleanup = split_commands(readme)
    try:
        run_unseen([START, *preparation])
        lines = [*_run_in_terminal(recorded, folder, environment)]
    finally:
        run_unseen(cleanup)
    _check([line.text for line in lines])
    return lines


def _run_in_terminal(commands: Sequence[str], folder: Path, environment: dict[str, str]) -> Iterator[Line]:
    """Run commands in one shell. It gets a terminal, because redis-cli writes other text into a pipe."""
    script = "\n".join(f"echo '{PROMPT}'\n{command}" for command in commands)
    remaining = iter(commands)
    screen, device = pty.openpty()
    with (
        subprocess.Popen(
            ["bash", "-c", script], cwd=folder, env=environment,
            stdin=subprocess.DEVNULL, stdout=device, stderr=device,
        ),
        open(screen, encoding="utf-8") as output,
        contextlib.suppress(OSError),  # Linux reports the end of a terminal's output as an error
    ):  # fmt: skip
        os.close(device)
        began = time.monotonic()
        for line in output:
            text = line.removesuffix("\n")
            if text == PROMPT:
                began -= PAUSE_S
                text += next(remaining)
            yield Line(max(time.monotonic() - began - PAUSE_S, 0), text)


def _check(texts: Sequence[str]) -> None:
    """Raise RecordingFailed unless the client has counted without a fault, and a node has died meanwhile."""
    shown = "\n".join(texts)
    found = re.search(r" -r (\d+) .*\n((?:[^$].*\n)*)", shown)
    assert found is not None, "the README has no redis-cli that repeats its command"
    output = found[2].splitlines()
    replies = [text for text in output if text != KILLED]
    if replies != [f"(integer) {number}" for number in range(1, int(found[1]) + 1)]:
        raise RecordingFailed(f"the client has not counted without a fault:\n{shown}")
    if KILLED not in output[1:-1] or "STOPPED" not in shown:
        raise RecordingFailed(f"no node was killed while the client counted:\n{shown}")


def _columns(text: str) -> int:
    """Return the width of a text on a terminal, where an emoji takes two columns."""
    return sum(2 if unicodedata.east_asian_width(character) == "W" else 1 for character in text)


def _spans(text: str) -> str:
    """Return a line as SVG. Each cell of a table gets its position, because fonts differ in their emoji."""
    spans = []
    column = 0
    for cell in re.split(r"(?=\| )", text):
        spans.append(f'<tspan x="{MARGIN_PX + column * COLUMN_PX:.1f}">{html.escape(cell)}</tspan>')
        column += _columns(cell)
    return "".join(spans)


def _class_of(text: str) -> str:
    if text.startswith(PROMPT):
        return "command"
    if text.startswith("(integer)"):
        return "count"
    if text == KILLED:
        return "killed"
    return "output"


def draw(lines: Sequence[Line]) -> str:
    """Return the SVG file. Nothing scrolls, so a viewer without animations sees the whole run."""
    duration_s = lines[-1].at_s + LAST_PAUSE_S
    width = round(2 * MARGIN_PX + COLUMN_PX * max(_columns(line.text) for line in lines))
    height = 2 * MARGIN_PX + ROW_PX * len(lines)
    rules = [STYLE % duration_s]
    rows = []
    for number, line in enumerate(lines, 1):
        percent = 100 * line.at_s / duration_s
        rules.append(f"@keyframes row{number} {{ 0% {{ opacity: 0; }} {percent:.2f}% {{ opacity: 1; }} }}")
        rows.append(
            f'<text y="{MARGIN_PX + ROW_PX * number - 5}" class="{_class_of(line.text)}" '
            f'style="animation-name: row{number}">{_spans(line.text)}</text>'
        )
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        f'viewBox="0 0 {width} {height}" xml:space="preserve">',
        "<!-- Written by python -m tools.docs.recording. -->",
        "<style>",
        *rules,
        "</style>",
        '<rect width="100%" height="100%" rx="8" fill="#161b22"/>',
        *rows,
        "</svg>",
    ]
    return "\n".join(parts) + "\n"


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="ironkv-recording-") as folder:
        try:
            lines = record(prepare_checkout(Path(folder)), Path(folder), Path(sys.executable).parent)
        except (RecordingFailed, subprocess.CalledProcessError) as error:
            raise SystemExit(f"✗ {error}") from None
    PICTURE.write_text(draw(lines))
    for line in lines:
        print(f"{line.at_s:5.2f} s  {line.text}")
    print(f"✓ {PICTURE.relative_to(ROOT)}")


if __name__ == "__main__":
    main()
