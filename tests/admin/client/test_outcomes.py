"""The one classification of errors, and a guard against a second one."""

import ast
import re
from collections.abc import Iterator

import pytest

from ironkv import errors
from ironkv.admin.client.access import Unreachable
from ironkv.admin.client.connection import ErrorReply, InvalidReply
from ironkv.admin.client.outcomes import GIVEN_UP, Outcome, outcome_of
from ironkv.modules.migration.state.migration import READ_ONLY
from ironkv.request_rules import retry_limit
from tests.support.package_source import PACKAGE, modules, tree_of

CODE = re.compile(r"-?(NOTLEADER|MOVED|READONLY|CLUSTERDOWN|TRYAGAIN|LOADING|BUSY|UNKNOWN) ?")
MAY_LIST_CODES = ("admin/client/outcomes.py", "proxy/", "resp/proxy_notices.py", "web/metrics.py")
"""The proxy has a session, and so its own rules for retries. Nodes share them in `proxy_notices`.

The list of the metrics decides no retry, but which codes may be a label.
"""


@pytest.mark.parametrize(
    ("text", "outcome"),
    [
        ("NOTLEADER not leader: the leader is n2 at host:2", Outcome.NOTHING_DONE),
        ("MOVED 7 host:2", Outcome.NOTHING_DONE),
        ("READONLY You can't write against a read only replica.", Outcome.NOTHING_DONE),
        ("TRYAGAIN the slot is moving to another shard", Outcome.NOTHING_DONE),
        ("BUSY Redis is busy running a script.", Outcome.NOTHING_DONE),
        (retry_limit.NOT_READ, Outcome.NOTHING_DONE),
        (errors.LOADING, Outcome.NOTHING_DONE),
        (errors.UNKNOWN, Outcome.UNKNOWN),
        (retry_limit.NOT_REPEATED, Outcome.FINAL),
        (GIVEN_UP, Outcome.FINAL),
        (READ_ONLY, Outcome.FINAL),
        (errors.OUT_OF_MEMORY, Outcome.FINAL),
        ("BUSYKEY Target key name already exists.", Outcome.FINAL),
    ],
    ids=str,
)
def test_error_replies(text: object, outcome: Outcome) -> None:
    assert outcome_of(ErrorReply(str(text))) is outcome


def test_errors_of_connections() -> None:
    for error in (ConnectionResetError(), TimeoutError(), InvalidReply()):
        assert outcome_of(error) is Outcome.UNKNOWN
    assert outcome_of(Unreachable("connection refused")) is Outcome.NOTHING_DONE
    assert outcome_of(Unreachable("", ErrorReply(str(errors.LOADING)))) is Outcome.NOTHING_DONE
    assert outcome_of(Unreachable("", ErrorReply("WRONGPASS invalid password"))) is Outcome.FINAL


def lists_of_codes(tree: ast.AST) -> Iterator[int]:
    """Yield the line of each collection, condition, case or regular expression that names several codes."""
    for node in ast.walk(tree):
        words: list[str] = []
        if isinstance(node, ast.Tuple | ast.List | ast.Set | ast.Dict | ast.BoolOp | ast.MatchOr):
            words = [text_of(each) for each in ast.walk(node)]
        elif "|" in text_of(node):
            words = re.split("[|():]", text_of(node))
        if len({word for word in words if CODE.fullmatch(word)}) > 1:
            yield node.lineno  # type: ignore[attr-defined]


def text_of(node: ast.AST) -> str:
    value = node.value if isinstance(node, ast.Constant) else ""
    return value.decode("latin-1") if isinstance(value, bytes) else str(value)


@pytest.mark.parametrize(
    "code",
    [
        'RETRY = frozenset({"NOTLEADER", "LOADING"})',
        'wire.startswith((b"-MOVED ", b"-READONLY"))',
        'error.code == "BUSY" or error.code == "TRYAGAIN"',
        're.compile("(?:CLUSTERDOWN|TRYAGAIN) ")',
    ],
)
def test_a_list_is_recognized(code: str) -> None:
    assert list(lists_of_codes(ast.parse(code))) == [1]


def test_there_is_no_second_list_of_errors_worth_a_retry() -> None:
    found = [
        f"{name}:{line}"
        for path in modules()
        if not (name := path.relative_to(PACKAGE).as_posix()).startswith(MAY_LIST_CODES)
        if len(set(CODE.findall(path.read_text()))) > 1  # this only saves time
        for line in lists_of_codes(tree_of(path))
    ]
    assert not found, "ask `outcome_of` in ironkv/admin/client/outcomes.py instead"
