"""No password, secret or token reaches a file, a log or a metric, however a client or a stranger sends it."""

import contextlib
import re
import secrets
import socket
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import zstandard

from ironkv.admin.client.connection import Client
from ironkv.testing import Cluster, free_ports, wait_for
from tests.cluster.conftest import CALM
from tests.guides.deployment import start_proxy
from tests.guides.production import SECRETS, settings_file
from tests.modules.archive.helpers import ironkv
from tests.support.archives import wait_until_uploaded
from tests.web.conftest import get, post

pytestmark = [pytest.mark.system, pytest.mark.slow]

ZSTD_FRAME = re.compile(re.escape(zstandard.FRAME_HEADER))
VALUE = "a value that the search must find, " * 20


def contents(path: Path) -> Iterator[bytes]:
    """Yield the bytes of a file, and those of each compressed frame in it."""
    data = path.read_bytes()
    yield data
    for frame in ZSTD_FRAME.finditer(data):
        with contextlib.suppress(zstandard.ZstdError):
            yield zstandard.ZstdDecompressor().decompressobj().decompress(memoryview(data)[frame.start() :])


def requests_with(new: str, current: str) -> list[list[str]]:
    """Return requests that name the password `new`, or whose replies have a password. Many are mistakes."""
    lines = f"""
        CONFIG GET *
        ACL GENPASS
        ACL SETUSER shop on >{new} ~* +@all
        ACL SETUSER shop <{new}
        ACL SETUSER shop <{new}
        ACL SETUSER shop {new}
        ACL SETUSR shop >{new}
        ACL LIST
        AUTH admin {current}
        HELLO 2 AUTH admin {current}
        CONFIG SET requirepas {new}
        CONFIG SET cluster.secret {new}
        CONFIG SET http.token {new}
        CONFIG SET {new} requirepass
        CONFIG SET timeout never requirepass {new}
        CONFIG SET requirepass {current}
        CONFIG ST requirepass {new}
        CONFG SET requirepass {new}
        AUTH {new}
    """
    return [line.split() for line in lines.strip().splitlines()]


def use_secrets(port: int, new: str, current: str) -> list[str]:
    """Send each request between two writes, and in two transactions. Return the generated passwords."""
    write = ["SET", "key", VALUE]
    generated = []
    for request in requests_with(new, current):
        for middle in ([request], [["MULTI"], request, ["EXEC"]], [["MULTI"], request, write, ["EXEC"]]):
            # Some failed requests close the connection, so each pipeline has its own.
            with Client("127.0.0.1", port, 60) as client, contextlib.suppress(ConnectionError):
                client.authenticate(current, "admin")
                replies = client.pipeline([write, *middle, write])
                if request == ["ACL", "GENPASS"]:
                    generated += re.findall("[0-9a-f]{64}", str(replies))
    assert len(generated) == 3
    return generated


def send(port: int, text: str) -> None:
    """Send bytes to a port, and wait for its reaction."""
    with socket.create_connection(("127.0.0.1", port), 30) as sock, contextlib.suppress(ConnectionError):
        sock.sendall(text.encode())
        sock.recv(1)


def test_no_secret_is_stored_or_shown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    given = {name: secrets.token_hex(16) for name in (*SECRETS, "new")}
    guide = tomllib.loads(settings_file(given))
    token = given["http"]
    settings: Any = {
        **CALM,
        "server": {name: guide["server"][name] for name in ("requirepass", "users")},
        "cluster": {"secret": guide["cluster"]["secret"]},
        "http": {"enabled": True, "token": token},
        "audit": guide["audit"],
        "archive": {"url": f"file://{tmp_path}/archive"},
        "log": {"level": "debug"},
        "slowlog": {
            **dict.fromkeys(("log_slower_than", "request_larger_than", "reply_larger_than"), 0),
            **dict.fromkeys(("max_len", "large_request_max_len", "large_reply_max_len"), 100_000),
        },
    }
    port, http_port = free_ports(2)
    seen: dict[str, list[bytes]] = {}
    with Cluster(parent=tmp_path, settings=settings) as cluster, contextlib.ExitStack() as stack:
        leader = cluster.wait_for_leader()
        start_proxy(stack, tmp_path / "proxy.log", port, f"--http-port={http_port}", leader.address)
        monkeypatch.setenv("IRONKV_USER", "backup")
        monkeypatch.setenv("IRONKV_PASSWORD", given["backup"])

        wanted = [*given.values()]
        for each in (port, leader.port, cluster.followers()[0].port):
            wanted += use_secrets(each, given["new"], given["admin"])
        for each in (http_port, leader.settings.http_port):
            for header in (f"Authorization Bearer {token}", f"Authorization : Bearer {token}"):
                send(each, f"GET /metrics HTTP/1.1\r\nHost: x\r\n{header}\r\n\r\n")
            send(each, f"AUTH {given['app']}\r\n")
        assert get(leader, "/status", given["new"]).status == 401
        post(leader, "/api/run", token, line=f"CONFIG SET requirepas {given['new']}")

        assert ironkv("backup", tmp_path / "backup", "-p", leader.port).status == 0
        monkeypatch.delenv("IRONKV_USER")
        monkeypatch.delenv("IRONKV_PASSWORD")
        wait_until_uploaded(leader)
        for node in cluster.nodes:
            with node.connect() as client:
                logs = [
                    ["COMMANDLOG", "GET", "-1", kind] for kind in ("slow", "large-request", "large-reply")
                ]
                shown = client.pipeline([*logs, ["ACL", "LOG"], ["INFO", "everything"], ["RAFT", "SNAPSHOT"]])
            assert "redacted" in str(shown[0])
            pages = [get(node, path, token).text for path in ("/metrics", "/status", "/api/node")]
            seen[f"the logs and metrics of {node.id}"] = [str([shown, pages]).encode()]
        wait_for(lambda: any(tmp_path.glob("archive/**/*")), "the archive has files")
        configured = {node.settings.config for node in cluster.nodes}
        for path in tmp_path.rglob("*"):
            if path.is_file() and path not in configured:
                with contextlib.suppress(FileNotFoundError):  # a temporary file
                    seen[str(path)] = [*contents(path)]

    def places_of(text: str) -> list[str]:
        return [place for place, parts in seen.items() if any(text.encode() in part for part in parts)]

    for place in (f"{tmp_path}/archive/", f"{tmp_path}/backup", str(leader.data_dir)):
        assert any(each.startswith(place) for each in places_of(VALUE)), f"the search cannot read {place}"
    names = {secret: name for name, secret in given.items()}
    assert [(names.get(each, "generated"), place) for each in wanted for place in places_of(each)] == []
