"""Facts about a command are fields of its row. Other modules keep no tables of command names."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import ironkv
import ironkv.state.commands.registry
from ironkv.state.commands.table import every
from ironkv.state.commands.traits import Traits

pytestmark = pytest.mark.lint

PACKAGE = Path(ironkv.__file__).parent
NAMES = {command.name for command in every()}

TABLES_OF_HANDLERS = [
    "modules/migration/commands/source_commands.py",  # forms in which another server sends a write
    "state/commands/bulk.py",  # handlers of runs
    "state/commands/missing_keys.py",  # replies of writes whose keys are missing
    "state/commands/scripting/redis_call.py",  # LOCAL commands as a script sees them
]
"""The remaining tables. Each maps names to functions of its own module, and no other module reads it."""

NO_COMMANDS = {
    "state/commands/strings/bitfields.py",
    "modules/queues/state/claims.py",
    *(f"modules/queues/state/libraries/{name}.py" for name in ("celery", "rq", "saq", "sidekiq")),
}
"""Files whose words are no facts about commands: the operations of BITFIELD, and what a job library sends."""


def names_in(node: ast.AST | None) -> list[str]:
    """Return the command names of a literal that consists of nothing else."""
    if not isinstance(node, ast.Constant) or not isinstance(node.value, str | bytes):
        return []
    words = (node.value if isinstance(node.value, str) else node.value.decode("latin-1")).split()
    return words if NAMES.issuperset(words) else []


def tables(source: str) -> Iterator[int]:
    """Yield the line of each set, tuple, dictionary or text that lists two or more commands.

    A list or tuple outside of a comparison or an assignment is taken to be a request.
    """
    for node in ast.walk(ast.parse(source)):
        parts: list[ast.expr | None] = []
        match node:
            case ast.Set(elts) | ast.Call(ast.Name("frozenset" | "set"), [ast.Tuple(elts) | ast.List(elts)]):
                parts += elts
            case ast.Compare(comparators=[ast.Tuple(elts) | ast.List(elts)]) | ast.For(iter=ast.Tuple(elts)):
                parts += elts
            case ast.Assign(value=ast.Tuple(elts)) | ast.AnnAssign(value=ast.Tuple(elts)):
                parts += elts
            case ast.Dict(keys):
                parts += keys
            case ast.Constant(str(text)) if len(text.split()) > 2:  # two words may be a subcommand
                parts.append(node)
            case _:
                continue
        if len({name for part in parts for name in names_in(part)}) > 1:
            yield node.lineno


@pytest.mark.extended
def test_only_four_tables_of_names_remain() -> None:
    files = {path.relative_to(PACKAGE).as_posix(): path for path in sorted(PACKAGE.rglob("*.py"))}
    found = [
        (name, line)
        for name, path in files.items()
        if name not in NO_COMMANDS
        for line in tables(path.read_text())
    ]
    assert [name for name, _ in found] == TABLES_OF_HANDLERS, f"add a trait instead: {found}"


@pytest.mark.parametrize(
    "source",
    [
        'X = frozenset({"PING", "ECHO"})',
        'X = frozenset((b"PING", b"ECHO"))',
        'X = {b"LPUSH": 1, b"RPUSH": 1}',
        'x = name in ("MULTI", "CLIENT|REPLY")',
        'X = "GET SET DEL".split()',
    ],
)
def test_each_form_of_a_table_is_found(source: str) -> None:
    assert list(tables(source)) == [1]


def test_each_trait_of_a_row_is_declared_once() -> None:
    """A misspelled trait would silently have no effect."""
    texts = (path.read_text() for path in PACKAGE.rglob("*.py") if path.name != "traits.py")
    declared = [name for text in texts for name in re.findall(r'OwnTrait\("(\w+)"\)', text)]
    assert sorted(declared) == sorted({name for row in every() for name in row.own_traits})


def test_the_common_row_has_few_traits() -> None:
    assert len(Traits.__slots__) <= 35, "declare a trait where it is read"
