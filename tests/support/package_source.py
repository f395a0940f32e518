"""The files of the package, their names and their syntax trees."""

import ast
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = ROOT / "ironkv"


@cache
def tree_of(path: Path) -> ast.Module:
    return ast.parse(path.read_text())


def modules() -> list[Path]:
    return sorted(PACKAGE.rglob("*.py"))


def name_of(path: Path) -> str:
    """Return a module's name, such as `ironkv.raft.core`. A package is its __init__."""
    return ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")


def module_of(name: str) -> str:
    """Return the folder below `ironkv.modules` to which a name belongs; empty for one of the core."""
    _, top, folder, *_ = f"{name}..".split(".")
    return folder if top == "modules" and (PACKAGE / top / folder).is_dir() else ""


def kind_of(name: str) -> str:
    """Return the first folder or file within a module to which a name belongs, such as `state`."""
    return f"{name}.".split(".")[3] if module_of(name) else ""


def top_of(name: str) -> str:
    """Return the top-level package or module to which a module belongs: `raft`, `errors` …."""
    return name.split(".")[1] if "." in name else ""
