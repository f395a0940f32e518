"""Nodes and proxies keep serving when the files outside of the data directory fail.

design/faults-of-a-node.md lists these files, and what happens to each.
"""

import contextlib
import os
import signal
import socket
import ssl
import subprocess
import sys
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO, Any

import pytest
import trustme

from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.admin.local.proxy import accepts_connections
from ironkv.testing import Cluster, Node, Server, free_ports, surroundings, wait_for
from tests.cluster.conftest import CALM
from tests.health.observers import Problem, texts_of, tool
from tests.support.archives import wait_until_uploaded
from tests.support.certificates import MountedSecret
from tests.support.real_nodes import host, launch, section
from tests.support.small_disk import fill_completely, small_disk

pytestmark = [pytest.mark.system, pytest.mark.slow]

REASONS = {"missing": "No such file", "forbidden": "Permission denied", "full": "No space left"}


def obey_permissions(node: Node) -> None:
    def launch_node(words: Sequence[str], log: IO[bytes]) -> subprocess.Popen[bytes]:
        return launch(words, cwd=node.directory, env=node.environment, stdout=log, stderr=log)

    node._launch = launch_node  # type: ignore[method-assign]


@contextlib.contextmanager
def directory_for(fault: str, path: Path) -> Iterator[Path]:
    if fault == "full":
        with small_disk(path, 512):
            yield path
    else:
        path.mkdir()
        yield path


@contextlib.contextmanager
def failing(directory: Path, fault: str) -> Iterator[None]:
    """Make a directory and all files in it `missing`, `forbidden` or `full` during the block."""
    with contextlib.ExitStack() as repairs:
        if fault == "missing":
            away = directory.rename(directory.with_name("away"))
            repairs.callback(away.rename, directory)
        elif fault == "forbidden":
            directory.chmod(0)
            repairs.callback(directory.chmod, 0o700)
        else:
            repairs.callback(fill_completely(directory).unlink)
            for log in directory.glob("*.log"):  # the last page of each file still has room
                with log.open("ab") as file:
                    file.write(b"\n" * (-log.stat().st_size % os.sysconf("SC_PAGE_SIZE")))
        yield


def hang(secret: MountedSecret) -> None:
    """Make reading the certificate block for good, as on a network file system whose server is gone."""
    pipe = secret.path / "pipe"
    os.mkfifo(pipe)
    pipe.replace(secret.path / "..data" / "tls.crt")


def metrics(port: int | None) -> str:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=20) as answer:
        return str(answer.read().decode())


def trusting(authority: trustme.CA) -> ssl.SSLContext:
    context = ssl.create_default_context()
    authority.configure_trust(context)
    return context


def log_findings(node: Node) -> str:
    return texts_of(Problem("warning", "log"), tool("doctor", node)[1])


@pytest.mark.parametrize("fault", REASONS)
def test_node_serves_and_stops_in_order_without_its_outside_files(tmp_path: Path, fault: str) -> None:
    authority = trustme.CA()
    (tls_port,) = free_ports(1)
    with (
        directory_for(fault, tmp_path / "o") as outside,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd,
    ):
        secret = MountedSecret(outside / "tls")
        secret.renew(authority)
        systemd.bind(str(outside / "notify"))
        (outside / "users.acl").write_text("user default on nopass ~* &* +@all\n")
        (outside / "secret").write_text("the secret of the cluster")
        settings: Any = {
            "node": {"pidfile": str(outside / "pid")},
            "server": {"unixsocket": str(outside / "socket"), "aclfile": str(outside / "users.acl")},
            "cluster": {"secret_file": str(outside / "secret")},
            "tls": {**section(secret), "port": tls_port, "auth_clients": "no"},
            "log": {"file": str(outside / "ironkv.log")},
            "audit": {"file": str(outside / "audit.log")},
            "http": {"enabled": True},
        }
        node = Server(
            parent=tmp_path, settings=settings, environment={"NOTIFY_SOCKET": str(outside / "notify")}
        )
        config = node.settings.config
        (outside / "node.toml").write_bytes(config.read_bytes())
        config.unlink()
        config.symlink_to(outside / "node.toml")
        obey_permissions(node)
        with node:
            with failing(outside, fault):
                node._signal(signal.SIGHUP)
                with Client("127.0.0.1", tls_port, 20, trusting(authority)) as client:
                    for command in ("FLUSHALL", "SET a 1", "SAVE", "CONFIG SET timeout 99", "SCRIPT FLUSH"):
                        client.call(*command.split())
                    for command in ("ACL SAVE", "CONFIG REWRITE"):
                        with pytest.raises(ErrorReply, match=REASONS[fault]):
                            client.call(*command.split())
                    assert client.call("EVAL", "return redis.call('GET', 'a')", 0) == b"1"
                assert REASONS[fault] in log_findings(node)
                assert "ironkv_log_failing 1.0" in metrics(node.settings.http_port)
            assert not log_findings(node)
            assert "the log works again" in (outside / "ironkv.log").read_text()
            with failing(outside, fault):
                node.terminate()
                assert node.exit_status(30) == 0


def test_cluster_elects_and_archives_after_a_wrong_logrotate(tmp_path: Path) -> None:
    log = tmp_path / "ironkv.log"
    settings: Any = {**CALM, "log": {"file": str(log)}, "archive": {"url": f"file://{tmp_path}/archive"}}
    cluster = Cluster(parent=tmp_path, settings=settings)
    for node in cluster.nodes:
        obey_permissions(node)
    with cluster:
        log.rename(tmp_path / "ironkv.log.1")
        log.touch()
        log.chmod(0)
        leader = cluster.wait_for_leader(other_than=cluster.kill_leader())
        cluster.write("SET", "a", "1")
        wait_until_uploaded(leader)  # by a new child process, which cannot open the log either
        assert "Permission denied" in log_findings(leader)


def test_node_serves_while_its_certificate_cannot_be_read(tmp_path: Path) -> None:
    authority = trustme.CA()
    secret = MountedSecret(tmp_path / "tls")
    secret.renew(authority)
    (port,) = free_ports(1)
    settings: Any = {"tls": {**section(secret), "port": port, "auth_clients": "no"}}
    with Server(parent=tmp_path, settings=settings) as node:
        hang(secret)
        node._signal(signal.SIGHUP)
        wait_for(lambda: "has been hanging" in host(node)["host_tls_reload_error"], "the report", pause=0.5)
        with Client("127.0.0.1", port, 20, trusting(authority)) as client:
            assert client.call("INCR", "n") == 1
        node.terminate()
        assert node.exit_status(30) == 0


def test_node_with_an_audit_log_on_a_full_standard_output_stops_in_order(tmp_path: Path) -> None:
    node = Server(parent=tmp_path, settings={"audit": {"file": "-"}})
    node.log_path.symlink_to("/dev/full")
    node.log_tail = lambda lines=0: ""  # type: ignore[method-assign]
    with node, node.connect() as client:
        client.call("FLUSHALL")
        assert "standard error: No space left" in info(client.call("INFO", "host"))["host_log_error"]
        node.terminate()
        assert node.exit_status(30) == 0


@pytest.mark.parametrize("fault", ["missing", "forbidden", "slow"])
def test_proxy_serves_and_stops_in_order_without_its_log_and_files(tmp_path: Path, fault: str) -> None:
    authority = trustme.CA()
    outside = tmp_path / "o"
    secret = MountedSecret(outside)
    secret.renew(authority)
    port, http_port = free_ports(2)
    with Server(parent=tmp_path) as node, contextlib.ExitStack() as stack:
        words = [
            sys.executable, "-m", "ironkv.cli", "proxy", node.address, "--port=0", f"--tls-port={port}",
            f"--tls-cert-file={secret.files.certificate}", f"--tls-key-file={secret.files.key}",
            "--tls-auth-clients=no", f"--unixsocket={outside}/socket", f"--http-port={http_port}",
        ]  # fmt: skip
        proxy = launch(words, env=surroundings(), stderr=subprocess.PIPE)
        stack.callback(proxy.wait)
        stack.callback(proxy.kill)
        assert proxy.stderr is not None
        proxy.stderr.close()  # as when the collector of the logs has exited
        wait_for(lambda: accepts_connections(port), "the proxy listens")
        wait_for(lambda: "the proxy" in log_findings(node), "the doctor reports the log", pause=0.3)
        assert "ironkv_proxy_log_failing 1.0" in metrics(http_port)
        if fault == "slow":
            hang(secret)
        else:
            stack.enter_context(failing(outside, fault))
        proxy.send_signal(signal.SIGHUP)
        for count in range(1, 4):
            with Client("127.0.0.1", port, 20, trusting(authority)) as client:
                assert client.call("INCR", "n") == count
        proxy.terminate()
        assert proxy.wait(30) == 0


@pytest.mark.parametrize("fault", ["missing", "forbidden"])
def test_node_serves_while_its_uploader_cannot_read_the_recipients(tmp_path: Path, fault: str) -> None:
    outside = tmp_path / "o"
    outside.mkdir()
    archive = {"url": f"file://{tmp_path}/archive", "recipients_file": str(outside / "recipients")}
    node = Server(parent=tmp_path, settings={"archive": archive})
    obey_permissions(node)
    with failing(outside, fault), node, node.connect() as client:
        wait_for(lambda: REASONS[fault] in str(tool("doctor", node)[1]), "the doctor reports it", pause=0.3)
        assert client.call("INCR", "n") == 1
