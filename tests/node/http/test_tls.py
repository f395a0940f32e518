"""HTTP ports of a cluster over TLS: verification, and new certificates at run time."""

from __future__ import annotations

import gc
import json
import shutil
import signal
import socket
import ssl
import urllib.error
import urllib.request
import weakref
from asyncio import sslproto
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from aiohttp import web

from ironkv.config.settings import HttpSection
from ironkv.node.http import server
from ironkv.system import tls
from ironkv.testing import Cluster, Node, free_ports, wait_for
from tests.cluster.conftest import CALM
from tests.node.http.conftest import TOKEN
from tests.node.http.test_server import Hung
from tests.server.test_tls import Authority

pytestmark = pytest.mark.system


def ask(node: Node, path: str, authority: Authority) -> Any:
    context = ssl.create_default_context(cafile=authority.file)
    context.check_hostname = False
    request = urllib.request.Request(
        f"https://127.0.0.1:{node.settings.http_port}{path}", headers={"Authorization": f"Bearer {TOKEN}"}
    )
    with urllib.request.urlopen(request, timeout=30, context=context) as answer:
        return answer.read().decode()


@pytest.mark.slow
def test_nodes_verify_each_other_and_reload_certificates(tmp_path: Path) -> None:
    old = Authority(tmp_path / "old")
    new = Authority(tmp_path / "new")
    files = old.files("node1", "node2", "node3")  # none of them is for 127.0.0.1
    pem = {"cert_file": files.certificate, "key_file": files.key, "ca_cert_file": files.authority}
    settings = {**CALM, "http": {"enabled": True, "token": TOKEN, "tls": True}, "tls": pem}
    with Cluster(parent=tmp_path, settings=settings) as cluster:
        node = cluster.nodes[0]
        assert ask(node, "/livez", old) == "ok"
        told = json.loads(ask(node, "/api/cluster", old))
        assert [others.get("id") for others in told["others"].values()] == ["node2", "node3"]
        with pytest.raises(urllib.error.URLError, match="CERTIFICATE_VERIFY_FAILED"):
            ask(node, "/livez", new)
        with pytest.raises(OSError):  # noqa: PT011  # plain HTTP is closed or reset
            urllib.request.urlopen(f"http://127.0.0.1:{node.settings.http_port}/livez", timeout=30)

        fresh = new.files("node1")
        shutil.copy(fresh.certificate, files.certificate)
        process = node.process()
        assert process is not None
        process.send(signal.SIGHUP)  # the key is still the old one, so nothing may change
        wait_for(lambda: "keeping the old certificates" in node.log_tail(), "it is refused")
        assert ask(node, "/livez", old) == "ok"
        shutil.copy(fresh.key, files.key)
        process.send(signal.SIGHUP)

        def renewed() -> bool:
            try:
                return str(ask(node, "/livez", new)) == "ok"
            except urllib.error.URLError:
                return False

        wait_for(renewed, "new connections see the new certificate")
        other = cluster.nodes[1]
        other.stop()  # it may still have a connection from before the renewal
        cluster.start()
        told = json.loads(ask(other, "/api/cluster", new))  # its files are the new ones, too
        assert "certificate" in told["others"]["node1"]["error"], "who cannot be verified is not asked"


def test_node_with_tls_but_without_certificate_files_stops(tmp_path: Path) -> None:
    cluster = Cluster(1, parent=tmp_path, settings={"http": {"enabled": True, "tls": True}})
    try:
        cluster.nodes[0].start()
        wait_for(lambda: cluster.nodes[0].process() is None, "it gives up")
        assert "TLS needs tls.cert_file" in cluster.nodes[0].log_tail()
    finally:
        cluster.close()


@pytest.mark.smoke
def test_failed_handshakes_are_freed_without_the_cycle_collector(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sessions: list[weakref.ref[object]] = []

    class Session(sslproto.SSLProtocol):
        def connection_made(self, transport: Any) -> None:
            sessions.append(weakref.ref(self))
            super().connection_made(transport)

    connection_lost = Mock()
    monkeypatch.setattr(sslproto, "SSLProtocol", Session)
    monkeypatch.setattr(web.RequestHandler, "connection_lost", connection_lost)
    monkeypatch.setattr(server, "FIRST_S", 0.05)
    monkeypatch.setattr(server, "CONNECTIONS_MAX", 1)
    context = tls.server_context(Authority(tmp_path / "authority").files("node1"))
    (port,) = free_ports(1)
    serving = server.HttpServer(HttpSection(port=port), Hung(), context)
    serving.start()
    gc.disable()
    try:
        with socket.create_connection(("127.0.0.1", port)):
            wait_for(lambda: sessions, "the first handshake begins")
            socket.create_connection(("127.0.0.1", port)).close()  # it displaces the first one, and fails
            wait_for(
                lambda: [each() is None for each in sessions] == [True, True], "the buffers of TLS are freed"
            )
        wait_for(lambda: connection_lost.called, "the handler is told of the end")
    finally:
        gc.enable()
        serving.stop()
