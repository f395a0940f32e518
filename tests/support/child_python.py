"""Changes what the Python processes do that the code under test starts (`ironkv.system.child_python`)."""

from pathlib import Path

import pytest


def run_first_in_children(code: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Let each child process run `code` at its start, until the test ends."""
    folder = tmp_path / "site"
    folder.mkdir()
    (folder / "sitecustomize.py").write_text(code)
    monkeypatch.syspath_prepend(folder)
