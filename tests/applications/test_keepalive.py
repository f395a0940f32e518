"""The guide's keepalive.py. The row `proxy-gone` of the table shows what it does for real workers."""

import socket
from typing import Any

import pytest

from tests.applications.workloads import KEEPALIVE_MODULE

pytestmark = pytest.mark.extended  # it imports Celery


def test_the_settings_load_with_the_socket_options_of_macos(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(socket, "TCP_KEEPIDLE")
    monkeypatch.delattr(socket, "TCP_USER_TIMEOUT")
    monkeypatch.setattr(socket, "TCP_KEEPALIVE", 0x10, raising=False)
    names: dict[str, Any] = {}
    exec(KEEPALIVE_MODULE, names)
    options = names["KEEPALIVE"]["socket_keepalive_options"]
    assert options.keys() == {0x10, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT}
