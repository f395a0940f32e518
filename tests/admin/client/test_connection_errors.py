"""The client's reaction to an error that belongs to another TLS connection."""

from __future__ import annotations

from unittest import mock

import pytest

from ironkv.admin.client.connection import Client


def client_that_receives(*results: bytes | Exception) -> Client:
    return Client("node", 6379, connected=mock.Mock(**{"recv.side_effect": results}))


def test_a_single_broken_pipe_does_not_fail_a_read() -> None:
    assert client_that_receives(BrokenPipeError(), b"+PONG\r\n").call("PING") == "PONG"


def test_a_second_one_is_the_end_of_the_connection() -> None:
    with pytest.raises(ConnectionResetError):
        client_that_receives(BrokenPipeError(), BrokenPipeError()).call("PING")
