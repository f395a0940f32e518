"""Rules that keep the machine and earlier tests out of a test."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.system import clock
from tests import process_state
from tests.support.package_source import PACKAGE, kind_of, modules, name_of, top_of, tree_of

pytestmark = pytest.mark.lint

OUTSIDE_OF_NODES = {"admin", "cli", "pytest_plugin", "testing"}
TOOLS_OF_MODULES = {"cli", "client", "store"}
"""Programs that wait for real processes from outside. They keep the real clocks."""
OTHER_CLOCKS = re.compile(
    r"time\.(time|monotonic|perf_counter|process_time|thread_time|clock_gettime|sleep|localtime)(_ns)?"
    r"|(.*\.)?(datetime|date)\.(now|utcnow|today)|.*loop(\(\))?\.time|os\.times|resource\.getrusage"
)
MAY_USE_OTHER_CLOCKS = {
    "system.clock": "it defines the system's clock",
    "node.join": "it waits for real sockets before the node exists",
    "modules.migration.node.source": "its thread sleeps until the event loop has taken what it has read",
    "features.management.info": "INFO only shows the kernel's account of the processor time",
    "state.commands.admin.process_memory": "it asks `getrusage` for memory, not for time",
}
LUA_WITH_A_CLOCK = {
    "base.lua": "scripts may call os.clock, as in Redis",
    "limits.lua": "os.clock spaces the polls. The injected clock decides what a poll does",
}


def modules_of_nodes() -> Iterator[tuple[str, Path]]:
    for path in modules():
        if top_of(name_of(path)) not in OUTSIDE_OF_NODES and kind_of(name_of(path)) not in TOOLS_OF_MODULES:
            yield name_of(path).removeprefix("ironkv."), path


def dotted_names(tree: ast.AST) -> Iterator[str]:
    """Yield the names such as `time.time` that the code uses or imports."""
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{alias.name}" for alias in node.names)
        elif isinstance(node, ast.Attribute):
            yield ast.unparse(node)


@pytest.mark.extended
def test_nodes_read_no_other_clock() -> None:
    found = {
        name
        for name, path in modules_of_nodes()
        if any(map(OTHER_CLOCKS.fullmatch, dotted_names(tree_of(path))))
    }
    assert found == set(MAY_USE_OTHER_CLOCKS), "use ironkv.system.clock"
    lua = {path.name for path in PACKAGE.rglob("*.lua") if re.search(r"\bos\.(clock|time)", path.read_text())}
    assert lua == set(LUA_WITH_A_CLOCK)


def test_nodes_keep_no_reference_to_a_function_of_the_clock() -> None:
    """Such a reference would still read the system's clock after a test has injected another one."""
    names = "|".join((*clock.Clock._fields, "SYSTEM"))
    kept = re.compile(rf"(?<![`.\w])clock\.({names})\b(?!\()|system\.clock import .*\b({names})\b")
    assert not [name for name, path in modules_of_nodes() if kept.search(path.read_text())]


def may_change(target: str, value: ast.expr) -> bool:
    """Return whether a variable looks like state: an empty container, or an object with a lowercase name."""
    text = ast.unparse(value)
    if re.fullmatch(r"\[\]|\{\}|(set|list|dict|deque|Counter|count|WeakSet)\(\)|defaultdict\(\w+\)", text):
        return True
    return target.islower() and re.fullmatch(r"_?[A-Z]\w*(\(.*\))?", text) is not None


def variables(tree: ast.Module) -> Iterator[tuple[str, ast.expr]]:
    """Yield the name and the value of each variable of a module."""
    for node in tree.body:
        if isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name):
            yield ast.unparse(node.targets[0]), node.value
        elif isinstance(node, ast.AnnAssign) and node.value is not None:
            yield ast.unparse(node.target), node.value


@pytest.mark.extended
def test_state_of_modules_is_known() -> None:
    found = {
        f"{name}.{target}"
        for name, path in modules_of_nodes()
        for target, value in variables(tree_of(path))
        if may_change(target, value)
    }
    assert found == set(process_state.KNOWN), "keep state in a part of the node"
    with_global = [
        name for name, path in modules_of_nodes() if re.search(r"\n +global \w+(,|\n)", path.read_text())
    ]
    assert with_global == ["system.clock"]
