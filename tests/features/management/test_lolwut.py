"""LOLWUT: plain text with both versions, for any requested version."""

import pytest

from ironkv.state.commands.redis_version import REDIS_VERSION
from tests.features.session import Session
from tests.state.commands.oracle import Oracle


@pytest.mark.parametrize("line", ["LOLWUT", "LOLWUT VERSION 5 1 2 3", "lolwut version", "LOLWUT nonsense"])
def test_lolwut_shows_both_versions(session: Session, line: str) -> None:
    text = session.do(line)
    assert isinstance(text, bytes)
    assert session.node.features.info.version.encode() in text
    assert REDIS_VERSION.encode() in text


def test_lolwut_rejects_a_version_that_is_not_a_number(session: Session, oracle: Oracle) -> None:
    args = [b"LOLWUT", b"VERSION", b"x"]
    assert session.ask(args) == oracle.ask(args)
