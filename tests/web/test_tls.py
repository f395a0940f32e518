"""HTTP ports of a cluster over TLS: verification, and new certificates at run time."""

import contextlib
import gc
import json
import shutil
import signal
import socket
import ssl
import urllib.error
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from ironkv.config.settings import HttpSection
from ironkv.system import http_port, tls
from ironkv.testing import Cluster, Node, free_ports, wait_for
from ironkv.web import server
from tests.cluster.conftest import CALM
from tests.support.certificates import Authority
from tests.support.exceptions import never_fails
from tests.support.hung_node import Hung
from tests.web.conftest import TOKEN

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
        # A node loads its HTTP server in the background, and the console does not wait for a slow peer.
        assert [ask(each, "/livez", old) for each in cluster.nodes] == ["ok"] * 3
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


def test_a_ca_file_in_utf_16_is_loaded_and_reloaded(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "tls")
    files = authority.files("node1")
    saved = tmp_path / "ca.pem"
    saved.write_text(Path(files.authority).read_text(), encoding="utf-16")
    pem = {"cert_file": files.certificate, "key_file": files.key, "ca_cert_file": str(saved)}
    settings = {"http": {"enabled": True, "token": TOKEN, "tls": True}, "tls": pem}
    with Cluster(1, parent=tmp_path, settings=settings) as cluster:
        (node,) = cluster.nodes
        assert ask(node, "/livez", authority) == "ok"
        saved.touch()
        wait_for(lambda: "certificates reloaded" in node.log_tail(), "the files are loaded again")


@contextlib.contextmanager
def serving(context: ssl.SSLContext | None) -> Iterator[int]:
    """Run an HTTP server in this process, and yield its port."""
    (port,) = free_ports(1)
    running = server.HttpServer(HttpSection(port=port), Hung(), context)
    running.start(socket.create_server(("127.0.0.1", port)), never_fails)
    try:
        yield port
    finally:
        running.stop()


def probe(port: int, context: ssl.SSLContext | None) -> bytes:
    """Return the status line of /livez, once the server has closed the connection."""
    connection = socket.create_connection(("127.0.0.1", port), 30)
    with connection if context is None else context.wrap_socket(connection) as client:
        client.sendall(b"GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        return b"".join(iter(partial(client.recv, 4096), b"")).partition(b"\r\n")[0]


def fail_handshake(port: int) -> None:
    with socket.create_connection(("127.0.0.1", port), 30) as client, contextlib.suppress(ConnectionError):
        client.sendall(b"GET /livez HTTP/1.1\r\n\r\n")
        while client.recv(4096):
            pass


@pytest.fixture
def contexts(tmp_path: Path) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return the contexts of a server and of its client."""
    files = Authority(tmp_path / "authority").files("node1")
    return tls.server_context(files), tls.client_context(files)


@pytest.mark.smoke
def test_failed_handshakes_keep_no_probe_out(
    contexts: tuple[ssl.SSLContext, ssl.SSLContext], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http_port, "CONNECTIONS_MAX", 2)
    monkeypatch.setattr(http_port, "FIRST_S", 60)
    with serving(contexts[0]) as port:
        for _ in range(3):
            fail_handshake(port)
        assert probe(port, contexts[1]) == b"HTTP/1.1 200 OK"


@pytest.mark.sweep
@pytest.mark.smoke
@pytest.mark.parametrize("has_tls", [False, True])
def test_connections_are_freed_without_the_cycle_collector(
    contexts: tuple[ssl.SSLContext, ssl.SSLContext], monkeypatch: pytest.MonkeyPatch, has_tls: bool
) -> None:
    def remains() -> int:
        names = (type(each).__name__ for each in gc.get_objects())
        return sum(name.endswith(("Transport", "SSLProtocol", "HttpConnection")) for name in names)

    monkeypatch.setattr(http_port, "FIRST_S", 0.3)
    monkeypatch.setattr(http_port, "CONNECTIONS_MAX", 1)
    of_server, of_client = contexts if has_tls else (None, None)
    with serving(of_server) as port:
        gc.collect()
        gc.disable()
        try:
            before = remains()
            with socket.create_connection(("127.0.0.1", port), 30):  # the next connection displaces it
                assert probe(port, of_client) == b"HTTP/1.1 200 OK"
            if has_tls:
                fail_handshake(port)
            wait_for(lambda: remains() <= before, "nothing of these connections is left", timeout=10)
        finally:
            gc.enable()
