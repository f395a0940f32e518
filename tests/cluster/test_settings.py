"""Command line of ironkv-server: it rejects an invalid setting before it opens anything."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ironkv.client.connection import Client, ErrorReply
from ironkv.local.cluster import node_file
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


def test_invalid_setting_in_the_environment_is_reported(tmp_path: Path) -> None:
    done = run(cwd=tmp_path, environment={"IRONKV_SERVER_PORT": "many"})
    assert done.returncode != 0
    assert "port" in (done.stdout + done.stderr).lower()


def test_missing_config_file_is_reported(tmp_path: Path) -> None:
    done = run("--config", "nowhere.toml", cwd=tmp_path)
    assert done.returncode != 0
    assert "nowhere.toml" in done.stdout + done.stderr
    assert "Traceback" not in done.stdout + done.stderr


def test_a_second_node_on_the_same_data_is_refused(tmp_path: Path) -> None:
    first, second, http_port = free_ports(3)
    words = ["--port", str(first), "--data-dir", "data/node1"]
    with _running(words, {"IRONKV_HTTP_PORT": str(http_port)}, tmp_path, first):
        done = run("--port", str(second), "--data-dir", "data/node1", cwd=tmp_path)
        assert done.returncode != 0
        assert "data/node1" in done.stdout + done.stderr
        assert _answers(first)


def test_flags_alone_start_a_durable_single_node(tmp_path: Path) -> None:
    port, http_port = free_ports(2)
    ports = {"IRONKV_SERVER_PORT": str(port), "IRONKV_HTTP_PORT": str(http_port)}
    for wanted in (None, b"kept"):
        with (
            _running(["--data-dir", "somewhere"], ports, tmp_path, port),
            Client("127.0.0.1", port) as client,
        ):
            assert client.call("GET", "key") == wanted
            assert client.call("SET", "key", "kept") == "OK"
    assert (tmp_path / "somewhere").is_dir()


@contextmanager
def _running(words: list[str], environment: dict[str, str], cwd: Path, port: int) -> Iterator[None]:
    """Run a node that serves reads, and kill it at the end. If it exits early, show its output."""
    said = cwd / "said.log"
    with said.open("wb") as log:
        process = subprocess.Popen(
            [sys.executable, "-m", "ironkv", *words],
            cwd=cwd,
            env={**surroundings(), **environment},
            stdout=log,
            stderr=log,
        )
    try:
        wait_for(lambda: process.poll() is not None or _answers(port, "EXISTS", "key"), "it serves reads")
        assert process.poll() is None, said.read_text()
        yield
    finally:
        process.kill()
        process.wait()


def _answers(port: int, *command: str) -> bool:
    try:
        with Client("127.0.0.1", port) as client:
            client.call(*(command or ("PING",)))
    except (OSError, ErrorReply):
        return False
    return True
