"""A replacement for `socket.getaddrinfo`, with which a test makes DNS slow or fail."""

import socket
import time
from typing import Any

import pytest


class NameServer:
    """Source of the addresses of all names that end with `.test`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, **records: list[str]) -> None:
        self.records = {f"{name}.test": ips for name, ips in records.items()}
        self.delay_s = 0.0
        self.is_down = False
        self.lookups = 0
        self._real = socket.getaddrinfo
        monkeypatch.setattr(socket, "getaddrinfo", self._look_up)
        monkeypatch.setattr("ironkv.system.resolver.REFRESH_S", 0.05)
        monkeypatch.setattr("ironkv.system.resolver.FRESH_S", 0.2)
        monkeypatch.setattr("ironkv.replication.peers.connections.RETRY_MAX_S", 0.05)

    def _look_up(self, host: str, port: int | None, *args: Any, **options: Any) -> list[Any]:
        if not host.endswith(".test"):
            return self._real(host, port, *args, **options)
        self.lookups += 1
        time.sleep(self.delay_s)
        if self.is_down:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [each for ip in self.records[host] for each in self._real(ip, port, *args, **options)]
