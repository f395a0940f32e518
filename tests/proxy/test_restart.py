"""Real proxies: a restart keeps the ports open, and the nodes know which proxies run."""

import os
import signal
import socket
import time

import pytest

from ironkv import exit_status
from ironkv.admin.client.connection import Client, info
from ironkv.admin.local.cluster import TIMEOUT
from ironkv.proxy.program import socket_handover
from ironkv.testing import wait_for
from ironkv.version import full_version
from tests.health.observers import tool
from tests.support.proxy_restarts import Proxies
from tests.support.proxy_restarts import proxies as proxies

pytestmark = [pytest.mark.system, pytest.mark.skipif(not socket_handover.IS_SUPPORTED, reason="needs Linux")]


@pytest.mark.slow
def test_a_new_proxy_replaces_the_old_one_under_load(proxies: Proxies) -> None:
    old = proxies.replace()  # there is nothing to replace yet
    wait_for(proxies.listed, "the proxy runs", pause=0.2)
    with proxies.load():
        new = proxies.replace()
        assert old.wait(TIMEOUT) == 0
    assert [each["state"] for each in proxies.listed()] == ["up"]
    new.terminate()
    assert new.wait(TIMEOUT) == 0
    assert not proxies.path.exists()
    assert proxies.listed() == [], "a proxy that was stopped on purpose is not missed"


@pytest.mark.slow
def test_systemd_keeps_the_ports_open_during_a_restart(proxies: Proxies) -> None:
    old = proxies.start_as_service()
    assert len(proxies.stored) == 3
    with proxies.load():
        old.terminate()
        assert old.wait(TIMEOUT) == 0
        new = proxies.start_as_service()
    new.kill()
    new.wait()
    proxies.start_as_service("--http-port=0")
    assert len(proxies.stored) == 2, "a port that the options no longer name is closed"


@pytest.mark.slow
@pytest.mark.parametrize("place", ["proxy", "node"])
def test_a_stop_waits_for_a_client_that_sends_and_reads_late(proxies: Proxies, place: str) -> None:
    """The reply fits into the kernel's send buffer, which a request after the exit would discard."""
    with proxies.server.connect() as client:
        client.call("SET", "big", b"x" * 200_000)
        pid = int(info(client.call("INFO", "server"))["process_id"])
    port = proxies.server.port
    if place == "proxy":
        pid = proxies.replace().pid
        port = proxies.port
        wait_for(proxies.listed, "the proxy runs", pause=0.2)
    with socket.socket() as sock, sock.makefile("rb") as replies:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32_000)
        sock.settimeout(TIMEOUT)
        sock.connect(("127.0.0.1", port))
        sock.sendall(b"GETDEL big\r\n")
        assert replies.readline() == b"$200000\r\n"
        os.kill(pid, signal.SIGTERM)
        time.sleep(2)  # a stop that does not wait is over by then
        sock.sendall(b"PING\r\n")
        assert len(replies.readline()) == 200_002


@pytest.mark.nightly
def test_a_proxy_without_a_leader_replaces_none(proxies: Proxies) -> None:
    old = proxies.replace()
    wait_for(proxies.listed, "the proxy runs", pause=0.2)
    with proxies.load():
        wrong = proxies.start("--replace", "--failover-timeout=0.5", "127.0.0.1:1")
        assert wrong.wait(TIMEOUT) == exit_status.UNAVAILABLE
        assert old.poll() is None
        proxies.replace()
        assert old.wait(TIMEOUT) == 0


def test_no_sockets_are_taken_from_another_user(monkeypatch: pytest.MonkeyPatch) -> None:
    name = socket_handover.handover_name(f"test {os.getpid()}")
    with socket.socket(socket.AF_UNIX) as stranger:
        stranger.bind(name)
        stranger.listen()
        monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
        with pytest.raises(OSError, match="another user"):
            socket_handover.Predecessor.find(name)


@pytest.mark.slow
def test_nodes_list_a_proxy_and_do_not_count_its_polls(proxies: Proxies) -> None:
    proxies.replace()
    wait_for(proxies.listed, "the proxy runs", pause=0.2)
    with Client("127.0.0.1", proxies.port, TIMEOUT) as client, proxies.server.connect() as direct:
        client.call("PING")
        wait_for(lambda: proxies.listed()[0]["clients"] == 1, "the client is reported", pause=0.2)
        (proxy,) = proxies.listed()
        assert (proxy["version"], proxy["ip"]) == (full_version(), "127.0.0.1")
        assert f"has version {full_version()} and 1 client" in str(tool("doctor", proxies.server)[1])
        direct.call("CONFIG", "RESETSTAT")
        for _ in range(50):
            direct.call("IRONKV", "LEADER", "", "id=malformed\r\nproxy9:x")
        after = info(direct.call("INFO", "everything"))
        assert after["total_commands_processed"] == "1"
        assert max(int(after[f"total_net_{way}put_bytes"]) for way in ("in", "out")) < 50
        assert not {"cmdstat_ironkv|leader", "proxy1", "proxy9"} & after.keys()
