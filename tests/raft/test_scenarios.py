"""Scenarios for the Raft core: one for each file in tests/scenarios/raft.

A file is a sequence of blocks that end with an empty line. A block has commands, `----`, and the trace that
they leave. The commands are the methods `do_…` of `World` (world.py). `pytest tests/raft --rewrite` writes
the traces.
"""

from pathlib import Path

import pytest

from tests.raft.world import World

FOLDER = Path(__file__).parent.parent / "scenarios" / "raft"


def play(text: str) -> str:
    """Return the scenario with its present traces."""
    world = World()
    told = []
    for block in text.strip().split("\n\n"):
        script = block.split("\n----")[0].rstrip()
        trace = [line for command in script.split("\n") for line in world.run(command)]
        told.append("\n".join([script, "----", *trace]) if "----" in block or trace else script)
    return "\n\n".join(told) + "\n"


@pytest.mark.parametrize("path", sorted(FOLDER.glob("*.txt")), ids=lambda path: path.stem)
def test_scenario(path: Path, request: pytest.FixtureRequest) -> None:
    told = path.read_text(encoding="utf-8")
    assert told.startswith("# "), "a story begins with what it shows"
    found = play(told)
    if request.config.getoption("--rewrite", default=False):
        path.write_text(found, encoding="utf-8")
    else:
        assert found == told
