"""Peer certificates: checks that a node's certificate matches its id. Also reads a hello from a socket."""

from __future__ import annotations

import socket
from collections.abc import Iterable
from typing import Any

from ironkv.peers import wire
from ironkv.system import tls


def check_certificate(certificate: Any, name: str, hosts: Iterable[tuple[str, str]]) -> None:
    """Raise WireError unless the certificate is for the node's id or for its host.

    `hosts` has (id, host) of the known nodes. Nodes of different shards may have the same id.

    A node whose host is not known yet may also show a wildcard for the hosts of known nodes. That gives it no
    new right, because it could pass for one of these.
    """
    nodes = list(hosts)
    own = sorted({host for node, host in nodes if node == name})
    wildcards = [f"*.{host.partition('.')[2]}" for _, host in nodes]
    if not certificate or not tls.is_for(certificate, name, *(own or wildcards)):
        known = ", ".join(sorted(tls.names(certificate or {}))) or "no name"
        host = " or ".join(own) or "its host, which this node does not know yet"
        raise wire.WireError(f"its certificate is for {known}, not for {name} or {host}")


def receive_hello(sock: socket.socket) -> wire.Hello:
    """Read the first frame from a blocking socket. Raises OSError or WireError."""
    head = _receive(sock, wire.HEAD.size)
    size, _ = wire.HEAD.unpack(head)
    if size > wire.HELLO_MAX:
        raise wire.WireError(f"a hello of {size} bytes")
    (body,) = wire.Frames(wire.HELLO_MAX).feed(head + _receive(sock, size))
    hello = wire.parse(body, "", "")
    if not isinstance(hello, wire.Hello):
        raise wire.WireError("the first frame is not a hello")
    return hello


def _receive(sock: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        more = sock.recv(size - len(data))
        if not more:
            raise ConnectionResetError("closed during hello")
        data += more
    return data
