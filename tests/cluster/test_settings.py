"""Starting a node: invalid settings, redis.conf, the listeners, and data that Redis has left."""

import contextlib
import re
import shlex
import socket
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ironkv.__main__ import _warn_of_unused_data
from ironkv.admin.client.connection import Client
from ironkv.admin.local.cluster import node_file
from ironkv.cli.__main__ import main
from ironkv.system.listening import listen_unix
from ironkv.testing import free_ports, surroundings, wait_for


def run(
    *arguments: str, cwd: Path, environment: dict[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "ironkv", *arguments],
        cwd=cwd,
        env={**surroundings(), **(environment or {})},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


@pytest.mark.system
@pytest.mark.parametrize(
    ("section", "key", "value"),
    [
        ("server", "port", 70_000),
        ("server", "port", "many"),
        ("raft", "election_timeout_ms", -1),
        ("raft", "reads", "guessed"),
        ("raft", "heartbeet_ms", 50),
    ],
)
def test_invalid_setting_is_reported_and_creates_no_data(
    tmp_path: Path, section: str, key: str, value: str | int
) -> None:
    config = tmp_path / "node1.toml"
    port, cluster_port = free_ports(2)
    config.write_text(node_file("node1", [("node1", port, cluster_port)], {section: {key: value}}))
    done = run("--config", str(config), cwd=tmp_path)
    assert done.returncode not in (0, -15), done
    said = done.stdout + done.stderr
    assert key in said
    assert "Traceback" not in said
    assert not (tmp_path / "data").exists()


@pytest.mark.system
def test_invalid_setting_in_the_environment_is_reported(tmp_path: Path) -> None:
    done = run(cwd=tmp_path, environment={"IRONKV_SERVER_PORT": "many"})
    assert done.returncode != 0
    assert "port" in (done.stdout + done.stderr).lower()


@pytest.mark.system
def test_daemonize_is_explained_and_ctrl_c_during_the_start_is_quiet(tmp_path: Path) -> None:
    program = (
        "import signal, ironkv.__main__ as server; signal.signal(signal.SIGINT, signal.default_int_handler); "
        "server._check_files = lambda directory: signal.raise_signal(signal.SIGINT); server.main()"
    )
    command = [sys.executable, "-c", program, "--daemonize", "yes", "--logfile", "log"]
    done = subprocess.run(
        command, cwd=tmp_path, env=surroundings(), capture_output=True, text=True, check=False
    )
    assert done.returncode == 130
    (line,) = done.stderr.splitlines()
    assert re.search(r"running in the foreground, .*`daemonize`\. The log is in .*log$", line)


@pytest.mark.system
def test_missing_config_file_is_reported(tmp_path: Path) -> None:
    done = run("--config", "nowhere.toml", cwd=tmp_path)
    assert done.returncode != 0
    assert "nowhere.toml" in done.stdout + done.stderr
    assert "Traceback" not in done.stdout + done.stderr


@pytest.mark.system
@pytest.mark.slow
def test_redis_conf_starts_a_node_with_its_files_and_addresses(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    (tmp_path / "redis.conf").write_text(
        f"bind 127.0.0.1 -::1 -192.0.2.1\nport {port}\ndaemonize yes\nsave 60 1\ndir d\nlogfile log\n"
        "pidfile pid\nunixsocket socket\nunixsocketperm 770\nhttp.enabled no\n"
    )
    directory = tmp_path / "d"
    with _running("redis.conf", "--maxmemory", "1gb", cwd=tmp_path, log="d/log") as (process, addresses):
        ipv6 = [f"[::1]:{port}"] if f"[::1]:{port}" in addresses else []
        assert addresses == [f"127.0.0.1:{port}", *ipv6, "d/socket"]
        assert "no effect in IronKV: daemonize save\n" in (directory / "log").read_text()
        assert stat.S_IMODE((directory / "socket").stat().st_mode) == 0o770
        with contextlib.chdir(tmp_path), socket.socket(socket.AF_UNIX) as unix:
            unix.connect("d/socket")
            unix.sendall(b"SET key value\r\nCLIENT INFO\r\nQUIT\r\n")
            assert re.search(rb" addr=d/socket:0 .* flags=U ", b"".join(iter(lambda: unix.recv(4096), b"")))

        second = run("redis.conf", cwd=tmp_path)
        assert second.returncode != 0
        assert "data directory d is in use" in second.stderr
        assert (directory / "pid").read_text() == f"{process.pid}\n"

        with Client("::1" if ipv6 else "127.0.0.1", port) as client:
            assert client.call("GET", "key") == b"value"
            assert client.call("CONFIG", "GET", "maxmemory") == [b"maxmemory", b"1073741824"]
            client.call("CONFIG", "SET", "timeout", 70)
            client.call("CONFIG", "REWRITE")
        assert (tmp_path / "redis.conf").read_text().endswith("http.enabled no\ntimeout 70\n")
        (directory / "log").rename(directory / "log.1")
        process.terminate()
        assert process.wait(60) == 0
    assert "node1 is shutting down" in (directory / "log").read_text()
    assert not {"pid", "socket"} & {each.name for each in directory.iterdir()}


@pytest.mark.system
def test_a_dump_of_redis_must_be_imported_and_port_0_is_a_free_port(tmp_path: Path) -> None:
    (tmp_path / "d").mkdir()
    dump = b"REDIS0009\xfe\x00\x00\x03key\x04kept\xff" + bytes(8)
    (tmp_path / "d" / "dump.rdb").write_bytes(dump)
    words = "--port", "0", "--dir", "d", "--requirepass", "x", "--http.enabled", "no"
    refused = run(*words, cwd=tmp_path)
    assert refused.returncode == 64
    command = shlex.split(refused.stderr.split("`")[1])
    assert command == ["ironkv", "import", "d/dump.rdb", "--into", "node1=d"]
    with contextlib.chdir(tmp_path):
        assert main(command[1:]) == 0
        assert main(command[1:]) != 0, "the directory has a node's data now"
    assert (tmp_path / "d" / "dump.rdb").read_bytes() == dump
    with _running(*words, cwd=tmp_path) as (_, (address,)):
        port = int(address.removeprefix("127.0.0.1:"))
        with Client("127.0.0.1", port) as client:
            client.authenticate("x")
            assert client.call("GET", "key") == b"kept"
            assert client.call("CONFIG", "GET", "port") == [b"port", b"%d" % port]


def test_data_that_the_node_does_not_use_is_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "node1").mkdir()
    for name in ("dump.rdb", "node1/identity"):
        (tmp_path / name).touch()
    settings: Any = SimpleNamespace(node=SimpleNamespace(data_dir=tmp_path), redis_files=["dump.rdb"])
    _warn_of_unused_data(settings)
    assert "dump.rdb is a Redis file" in caplog.text
    assert f"ignores the data in {tmp_path / 'node1'}" in caplog.text


@pytest.mark.parametrize(
    ("flags", "named"),
    [
        ("", "appendonlydir"),
        ("--dbfilename 1.rdb", "1.rdb"),
        ("--dbfilename 1.rdb --appendonly yes", "appendonlydir"),
    ],
)
def test_the_file_that_redis_would_load_is_named(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], flags: str, named: str
) -> None:
    (tmp_path / "appendonlydir").mkdir()
    (tmp_path / "1.rdb").touch()
    assert main(["serve", "--dir", str(tmp_path), *flags.split()]) == 64
    assert f"`ironkv import {tmp_path / named} --into" in capsys.readouterr().err


@pytest.mark.system
def test_only_an_abandoned_unix_socket_is_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("file").touch()
    with listen_unix("socket", 0):
        for name in ("socket", "file"):
            with pytest.raises(OSError, match=rf"cannot listen on {name} \(server.unixsocket\)"):
                listen_unix(name, 0)
    listen_unix("socket", 0).close()


@contextlib.contextmanager
def _running(
    *words: str, cwd: Path, log: str = "said"
) -> Iterator[tuple[subprocess.Popen[bytes], list[str]]]:
    """Run a node, and yield its process and the addresses in its log once it is ready."""
    with (cwd / "said").open("wb") as said:
        process = subprocess.Popen(
            [sys.executable, "-m", "ironkv", *words], cwd=cwd, env=surroundings(), stderr=said
        )

    def addresses() -> list[str]:
        assert process.poll() is None, (cwd / "said").read_text()
        text = (cwd / log).read_text() if (cwd / log).exists() else ""
        found = re.search(r"listens on ([^,]*),.*Ready to accept connections", text, re.DOTALL)
        return found[1].split() if found else []

    try:
        yield process, wait_for(addresses, "the node is ready")
    finally:
        process.kill()
        process.wait()
