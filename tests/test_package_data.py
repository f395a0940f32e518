"""Data files in the wheel."""

import tomllib
from pathlib import Path

import pytest

pytestmark = pytest.mark.lint

ROOT = Path(__file__).resolve().parents[1]
PACKAGE = ROOT / "ironkv"


def test_each_data_file_is_packaged() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    patterns = project["tool"]["setuptools"]["package-data"]["ironkv"]
    packaged = {path for pattern in patterns for path in PACKAGE.glob(pattern)}
    data = {path for path in PACKAGE.rglob("*") if path.is_file() and path.suffix not in (".py", ".pyc")}
    assert PACKAGE / "state" / "commands" / "command_docs.json" in data
    assert data <= packaged


def test_each_page_and_unit_is_installed_under_its_path_in_the_repository() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    installed = {
        Path(folder, file.name).relative_to("share/ironkv"): file
        for folder, patterns in project["tool"]["setuptools"]["data-files"].items()
        for pattern in patterns
        for file in ROOT.glob(pattern)
    }
    assert all(ROOT / path == file for path, file in installed.items())
    pages = ("docs/*.md", "design/*.md", "ironkv/modules/*/README.md")
    needed = (*pages, "deploy/systemd/*", "deploy/prometheus/*", "deploy/grafana/*")
    assert {file for pattern in needed for file in ROOT.glob(pattern)} <= {*installed.values()}
