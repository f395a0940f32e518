"""Name servers of a run, which the real C library of nodes and proxies asks."""

import selectors
import socket
import threading
from collections.abc import Sequence
from typing import Final

from tests.chaos.network import BRIDGE, SECOND_BRIDGE

ADDRESSES: Final = (BRIDGE, SECOND_BRIDGE)
"""Addresses of the two name servers on the bridge of a `Network`."""


def resolv_conf(addresses: Sequence[str]) -> str:
    return "".join(f"nameserver {each}\n" for each in addresses)


class NameServers:
    """Servers for IPv4 addresses (RFC 1035). The thread that makes them must have entered the network."""

    def __init__(self, addresses: Sequence[str]) -> None:
        self.addresses = addresses
        self.records: dict[str, str] = {}
        """IP address of each name."""
        self.silent: set[str] = set()
        """Addresses of the servers that ignore all queries."""
        self._sockets = [socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in addresses]
        for server, address in zip(self._sockets, addresses, strict=True):
            server.bind((address, 53))
        self._is_closed = threading.Event()
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def _serve(self) -> None:
        with selectors.DefaultSelector() as selector:
            for server in self._sockets:
                selector.register(server, selectors.EVENT_READ, server)
            while not self._is_closed.is_set():
                for key, _ in selector.select(0.1):
                    server = key.data
                    query, client = server.recvfrom(512)
                    if server.getsockname()[0] not in self.silent:
                        server.sendto(self._answer(query), client)

    def _answer(self, query: bytes) -> bytes:
        labels = []
        at = 12
        while size := query[at]:
            labels.append(query[at + 1 : at + 1 + size].decode().lower())
            at += 1 + size
        address = self.records.get(".".join(labels))
        wants_ipv4 = query[at + 1 : at + 3] == b"\0\1"
        record = b""
        if address is not None and wants_ipv4:
            record = b"\xc0\x0c\0\1\0\1\0\0\0\1\0\4" + socket.inet_aton(address)
        code = 3 if address is None else 0  # 3: no such name
        header = query[:2] + bytes([0x85, 0x80 | code, 0, 1, 0, bool(record), 0, 0, 0, 0])
        return header + query[12 : at + 5] + record

    def close(self) -> None:
        self._is_closed.set()
        self._thread.join()
        for server in self._sockets:
            server.close()
