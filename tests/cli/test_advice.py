"""Every command that a message recommends runs as printed, and contains no password.

`advice()` lists these commands by reading the string literals of the package.
"""

import ast
import functools
import io
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from ironkv import exit_status
from ironkv.admin.client.connection import Client
from ironkv.cli.__main__ import main
from ironkv.cli.advice import COMMAND, connects, parse_advice, with_connection
from ironkv.cli.online.connection_options import access_from
from ironkv.cli.parser import build_parser, parse, subparsers
from ironkv.testing import Cluster, free_ports, wait_for
from ironkv.version import PACKAGE
from tests.cli.secure_cluster import PASSWORD, secure_cluster
from tests.programs import ANY_REDIS
from tests.support.ports import port_for_a_cluster
from tests.support.proxy_process import running_proxy

EXAMPLES = {
    r"archive (forget|list) \{\}": r"archive \1 file:///nowhere",
    r"restore \{\}": "restore file:///nowhere",
    r"members add (\{\}|%s) .*?(?= --host|$)": "members add node9 127.0.0.1 1 2",
    r"(--from|--to|cancel) \{\}": r"\1 1",
    r"ADDRESS|SOURCE|(?<=shards add )\{\}": "127.0.0.1:1",
    r"\{\}": "value",
}
"""Realistic values for the placeholders and the computed parts of a command, by regular expression."""


@functools.cache
def advice() -> dict[str, bool]:
    """Return each `ironkv …` in a message without its first word, and whether the message says to run it."""
    found: dict[str, bool] = {}
    for file in PACKAGE.rglob("*.py"):
        source = file.read_text()
        if "`ironkv" not in source or file == PACKAGE / "cli" / "advice.py":
            continue
        nodes = list(ast.walk(ast.parse(source)))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        pieces = {piece for node in nodes if isinstance(node, ast.JoinedStr) for piece in node.values}
        for node in set(nodes) - docstrings - pieces:
            text = _text_of(node)
            for match in COMMAND.finditer(text):
                command = " ".join(match[1].partition(" | ")[0].split())
                for pattern, value in EXAMPLES.items():
                    command = re.sub(pattern, value, command)
                is_order = text[: match.start()].lower().endswith("run ")
                found[command] = found.get(command, False) or is_order
    del found["COMMAND --help"]
    return found


def _text_of(node: ast.AST) -> str:
    """Return a string literal with `{}` for each computed part, or an empty string for other nodes."""
    if isinstance(node, ast.JoinedStr):
        return "".join(_text_of(piece) or "{}" for piece in node.values)
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""


@pytest.mark.lint
def test_advice_is_a_complete_command_or_names_an_existing_one() -> None:
    parsers = subparsers(build_parser())

    def is_name(command: str) -> bool:
        words = command.split()
        parser = parsers.get(" ".join(words[:2])) or parsers.get(words[0])
        flags = {word for word in words if word.startswith("--")}
        return parser is not None and flags <= parser._option_string_actions.keys()

    assert len(advice()) > 40
    wrong = [
        command
        for command, is_order in advice().items()
        if parse_advice(command) is None and (is_order or not is_name(command))
    ]
    assert not wrong


@pytest.mark.parametrize(
    ("given", "advised", "printed"),
    [
        ("doctor", "shards cancel", "shards cancel"),
        ("doctor --dir 'my cluster'", "shards cancel", "shards cancel --dir 'my cluster'"),
        ("doctor -p 1 --no-tls", "backup FILE", "backup FILE --port 1 --no-tls"),
        (
            "doctor rediss://ann:secret@db",
            "status",
            "status --host db --port 6379 --user ann --tls --askpass",
        ),
        ("doctor -h db --tls", "shards add a --host FIRST", "shards add a --host FIRST --tls"),
        ("doctor -p 1", "backup", "backup"),
        ("doctor --dir d", "dump", "dump"),
        ("doctor -p 1", "recover a --into b --cluster c", "recover a --into b --cluster c"),
        ("proxy --port 1", "status", "status"),
    ],
)
def test_only_complete_commands_for_a_cluster_get_the_options(given: str, advised: str, printed: str) -> None:
    os.environ["IRONKV_USER"] = "from-the-environment"
    assert with_connection(f"run `ironkv {advised}`", parse(shlex.split(given))) == f"run `ironkv {printed}`"


@pytest.mark.system
def test_all_advice_reaches_a_cluster_with_tls_and_users(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("getpass.getpass", lambda prompt: PASSWORD)
    monkeypatch.setattr("sys.stdin", io.StringIO())
    with secure_cluster(tmp_path) as (cluster, variables):
        node = cluster.wait_for_leader()
        connection = [f"rediss://operator:{PASSWORD}@{node.address}"]
        for option in ("cacert", "cert", "key"):
            connection += [f"--{option}", variables[f"IRONKV_{option.upper()}"]]

        commands = [each for each in advice() if (parsed := parse_advice(each)) and connects(parsed)]
        for name in ("migrate", "shards add"):  # help texts name these, which need an address to run
            commands.remove(name)
        commands.remove("shards add --dir value")  # it would start further nodes
        assert len(commands) > 15
        for command in sorted(commands):
            # An import opens its file before it connects. An earlier backup may have written that file.
            if command.startswith("import ") and not Path(command.split()[1]).exists():
                assert main(["backup", command.split()[1], *connection]) == 0
            printed = with_connection(f"`ironkv {command}`", parse(["doctor", *connection]))
            assert PASSWORD not in printed
            printed = re.sub("FIRST_SHARD|LEADER", f"{node.host} --port {node.port}", printed)
            words = shlex.split(printed.strip("`"))[1:]
            with access_from(parse(words)).connect() as client:
                assert client.call("ACL", "WHOAMI") == b"operator", printed
            # The cluster has no shards and no migration, so it may refuse. Nothing listens on port 1.
            expected = {0, exit_status.FAILED, 2}
            if "127.0.0.1:1" in command:
                expected.add(exit_status.UNAVAILABLE)
            if "--flush" in words:
                words.append("--yes")  # without a terminal, it cannot ask for the confirmation
            assert main(words) in expected, (printed, capsys.readouterr())
        capsys.readouterr()

        # A real message: the error of one command recommends the next.
        assert main(["archive", "forget", "file:///nowhere", *connection]) == 1
        [printed] = COMMAND.findall(capsys.readouterr().err)
        assert main(shlex.split(printed)) in (0, 1, 2)
        assert f"leader: {node.id}" in capsys.readouterr().out


@pytest.mark.system
@pytest.mark.extended
@pytest.mark.parametrize("login", [[], ["-a", "secret"]])
def test_the_doctor_shows_why_a_proxy_has_no_leader(
    login: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    [port, unused] = free_ports(2)
    words = ["proxy", "--port", str(port), "--failover-timeout", "0.2", f"127.0.0.1:{unused}"]

    def is_explained() -> bool:
        assert main(["doctor", "-p", str(port), *login]) == 2
        return (
            "leader: this address is a proxy that cannot use a leader: LOADING the proxy finds"
            in capsys.readouterr().out
        )

    with subprocess.Popen([sys.executable, "-m", "ironkv.cli", *words]) as proxy:
        try:
            wait_for(is_explained, "the doctor shows the reason", pause=0.2)
        finally:
            proxy.kill()


@pytest.mark.system
@pytest.mark.extended
def test_the_doctor_shows_why_a_proxy_lets_requests_wait(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with Cluster(1, parent=tmp_path) as cluster, running_proxy(cluster.addresses, tmp_path / "log") as port:
        with Client("127.0.0.1", port) as client:
            client.call("PING")
        cluster.nodes[0].kill()
        assert main(["doctor", "-p", str(port), "-a", "secret"]) == 2
    assert "a proxy that cannot use a leader: the proxy finds no leader" in capsys.readouterr().out


@pytest.mark.system
def test_the_doctors_recover_command_runs_in_another_directory(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "with space").mkdir()
    with Cluster(parent=tmp_path / "with space") as cluster:
        survivor, *lost = cluster.nodes
        for node in lost:
            node.kill()
            shutil.rmtree(node.data_dir)  # while a node is merely down, the doctor only says to start it
        for node in lost:
            node.start()
        found: list[str] = []

        def is_advised() -> bool:
            main(["doctor", survivor.address])
            found.extend(re.findall("`ironkv (recover .*?)`", capsys.readouterr().out))
            return bool(found)

        wait_for(is_advised, "the doctor recommends a recovery", pause=0.2)
        survivor.stop()
        monkeypatch.chdir(tmp_path)
        monkeypatch.setattr("sys.stdin", io.StringIO("NEW_NAME\n"))
        assert main(shlex.split(found[0])) == 0


@pytest.mark.system
def test_a_local_cluster_has_no_link_to_a_disabled_console(tmp_path: Path) -> None:
    tool = [sys.executable, "-m", "ironkv.cli", "cluster"]
    start = [*tool, "start", "--dir", str(tmp_path), "--nodes", "1", "--port", str(port_for_a_cluster())]
    environment = {**os.environ, "IRONKV_HTTP_ENABLED": "false"}
    try:
        printed = subprocess.run(start, env=environment, check=True, capture_output=True, text=True).stdout
    finally:
        subprocess.run([*tool, "stop", "--dir", str(tmp_path)], check=True)
    assert "the cluster is up" in printed
    assert "console" not in printed


@pytest.mark.system
def test_the_redis_cli_line_of_a_local_cluster_logs_in(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    program = ANY_REDIS.require().program("cli")
    with secure_cluster(tmp_path, size=1) as (cluster, _):
        os.environ.update(IRONKV_USER="operator", IRONKV_PASSWORD=PASSWORD)
        assert main(["cluster", "status", "--dir", str(cluster.directory)]) == 0
        [printed] = re.findall("leads: redis-cli (.*)", capsys.readouterr().out)
        assert PASSWORD not in printed
        words = [str(program), *shlex.split(printed), "ACL", "WHOAMI"]
        done = subprocess.run(words, input=f"{PASSWORD}\n", capture_output=True, text=True, check=True)
        assert done.stdout.split()[-1] == "operator"
