"""No feature assigns an attribute of a part of the node: it uses a method or an extension point.

A *part* is an object that lives as long as the node: the group, the server, each feature, and whatever these
hold. Records of one client or request are no parts. So SELECT may set `client.db_index`.
"""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

import ironkv
from ironkv.modules import NAMES

pytestmark = pytest.mark.lint

PACKAGE = Path(ironkv.__file__).parent
BUILDERS = {
    "node/node.py": "Node",
    "node/features.py": "Features",
    "server/server.py": "Server",
    "replication/group.py": "Group",
    "modules/shards/node/shards.py": "ShardNode",
    **{
        f"modules/{name}/node/part.py": f"{name.title()}Part"
        for name in NAMES
        if (PACKAGE / "modules" / name / "node").is_dir()
    },
}
"""Classes whose constructors build the parts."""
PARTS_OF_A_FEATURE = {"self.server", "self.group", "self.keyspace", "self.settings"}


def part_classes() -> set[str]:
    """Return the names of the classes that the builders instantiate."""
    names = {"Keyspace", "Settings", "Neighbours"}
    for file, builder in BUILDERS.items():
        tree = ast.parse((PACKAGE / file).read_text())
        (built,) = [node for node in tree.body if isinstance(node, ast.ClassDef) and node.name == builder]
        (init,) = [node for node in built.body if getattr(node, "name", "") == "__init__"]
        calls = [node.func for node in ast.walk(init) if isinstance(node, ast.Call)]
        names |= {call.id for call in calls if isinstance(call, ast.Name) and call.id[0].isupper()}
    return names


def is_part(node: ast.expr, parts: set[str]) -> bool:
    """Return whether an expression is one of `parts`, or is reached from one through attributes."""
    if not isinstance(node, ast.Name | ast.Attribute):
        return False
    return ast.unparse(node) in parts or (isinstance(node, ast.Attribute) and is_part(node.value, parts))


def parts_in(function: ast.FunctionDef, known: set[str], classes: set[str]) -> set[str]:
    """Return the expressions that stand for parts in a function: `known`, parameters, and their aliases."""
    parts = set(known)
    for parameter in (*function.args.args, *function.args.kwonlyargs):
        if parameter.annotation and ast.unparse(parameter.annotation) in classes:
            parts.add(parameter.arg)
    for node in ast.walk(function):
        if isinstance(node, ast.Assign) and is_part(node.value, parts):
            parts.update(ast.unparse(target) for target in node.targets)
    return parts


def patches_in(source: str, classes: set[str]) -> Iterator[str]:
    """Yield each assignment to an attribute of a part."""
    for top in ast.parse(source).body:
        members = top.body if isinstance(top, ast.ClassDef) else [top]
        of_self = set(PARTS_OF_A_FEATURE)
        for function in members:
            if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                continue
            parts = parts_in(function, of_self, classes)
            if function.name == "__init__":
                of_self |= {part for part in parts if part.startswith("self.")}
            for node in ast.walk(function):
                is_assigned = isinstance(node, ast.Attribute) and not isinstance(node.ctx, ast.Load)
                if is_assigned and is_part(node.value, parts):
                    yield f"{node.lineno}: {ast.unparse(node)}"


@pytest.mark.extended
def test_no_feature_assigns_an_attribute_of_a_part() -> None:
    classes = part_classes()
    found = [
        f"{path.relative_to(PACKAGE)}:{patch}"
        for path in sorted([*PACKAGE.glob("features/**/*.py"), *PACKAGE.glob("modules/*/node/*.py")])
        for patch in patches_in(path.read_text(), classes)
    ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("statement", "count"),
    [
        ("self.server.writes.to_leader = self.run", 1),
        ("transactions.elsewhere = self.run", 1),
        ("self._admission.space_error = None", 1),
        ("proposals = self.group.proposals; proposals.credit -= 1", 1),
        ("client.db_index = 1", 0),
        ("self._admission = None", 0),
    ],
)
def test_the_search_follows_parameters_and_aliases(statement: str, count: int) -> None:
    source = f"""
class Example(Feature):
    def __init__(self, server: Server):
        self._admission = server.admission
    def run(self, client: Client, transactions: Transactions):
        {statement}
"""
    assert len([*patches_in(source, {"Server", "Transactions"})]) == count
