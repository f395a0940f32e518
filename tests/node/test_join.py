"""How long a new node keeps asking to join."""

from unittest import mock

import pytest

from ironkv.admin.client.connection import ErrorReply
from ironkv.config.settings import Settings
from ironkv.node import join
from ironkv.raft.configuration import Configuration


def join_after(cause: Exception, monkeypatch: pytest.MonkeyPatch) -> Configuration:
    """Join, after two attempts that fail for this cause and outlast the timeout."""
    error = OSError(str(cause))
    error.__cause__ = cause
    monkeypatch.setattr(join, "join", mock.Mock(side_effect=[error, error, Configuration()]))
    monkeypatch.setattr(join, "TIMEOUT_S", -1.0)
    monkeypatch.setattr(join, "AGAIN_S", 0.0)
    return join._join_with_retry(Settings())


def test_a_node_waits_while_the_member_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    assert join_after(ErrorReply("CLUSTERDOWN no leader is known"), monkeypatch) == Configuration()


def test_a_node_gives_up_a_member_that_stays_down(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(OSError, match="refused"):
        join_after(ConnectionRefusedError("refused"), monkeypatch)
