"""Bad input to any subcommand: one line on stderr and a documented exit status, never a traceback.

The arguments come from the parser, so a new option is tried without a change here.
"""

import argparse
import contextlib
import io
import math
import os
import socket
import socketserver
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ironkv import exit_status
from ironkv.cli import output
from ironkv.cli.__main__ import main
from ironkv.cli.failure import user_name
from ironkv.cli.parser import build_parser, subparsers
from ironkv.state.rdb import file
from tests.cli.conftest import Builder
from tests.profiles import in_turn
from tests.support.real_nodes import launch

Run = Callable[..., tuple[int, str]]

ONLINE = {
    "status": "", "doctor": "", "members": "", "members add": "n4 127.0.0.1 1 2", "members remove": "n4 -y",
    "members found": "",
    "members promote": "n4", "members transfer": "n4", "snapshot": "", "backup": "new", "import": "rdb",
    "migrate": "redis://127.0.0.1:{port} --finish", "archive forget": "s3://bucket/prefix",
    "shards": "", "shards status": "", "shards add": "127.0.0.1:1 -y", "shards rebalance": "-y",
    "shards move": "0 --to s2 -y", "shards remove": "s2 -y", "shards cancel": "1", "watch": "prefix",
    "queues": "", "config get": "maxmemory", "config set": "maxmemory 1gb",
    "shards check": "", "shards disable": "-y",
}  # fmt: skip
"""Arguments with which a subcommand gets as far as the node."""
OFFLINE = {
    "dump": "data", "verify": "data", "compact": "data --dry-run", "export": "data new",
    "restore": "junk --cluster c2 --into a=new", "recover": "data --into new --cluster c2 --dry-run",
    "skip": "data --index 9 --term 1 --checksum 0", "completion": "nosuch",
    "cluster start": "n1 --dir new --port {port}", "cluster stop": "n1", "cluster restart": "n1",
    "cluster status": "", "cluster test": "", "cluster logs": "n1",
    "archive run": "file:///dev/null/archive --once", "archive list": "file:///dev/null/archive",
    "archive verify": "file:///dev/null/archive", "archive delete": "file:///dev/null/archive --history 1 -y",
    "archive accept": "file:///dev/null/archive --history 1",
    "config print": "junk", "config convert": "junk new", "relocate": "junk",
    "init": "a b c --dir new", "install": "junk --dry-run",
}  # fmt: skip
LINES = {name: f"{words} -p {{port}}" for name, words in ONLINE.items()} | OFFLINE
VALUES = (
    "", "-", "-1", "9" * 30, "two\nlines [/b] \udcff", "x" * 300, "junk", "junk/x",
    "folder", "loop", "a=loop", "redis://[",
)  # fmt: skip
PARSERS = subparsers(build_parser())


@pytest.fixture
def port() -> Iterator[int]:
    """Return a port that is taken, and refuses connections."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]


@pytest.fixture
def run(
    builder: Builder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Run:
    """Return a function that runs a command line among odd files, and checks the form of its answer.

    It returns the exit status and the error.
    """
    builder.write("SET a 1")
    builder.stop()
    monkeypatch.chdir(tmp_path)
    Path("junk").write_bytes(bytes(range(256)))
    Path("folder").mkdir()
    Path("loop").symlink_to("loop")
    with open("rdb", "wb") as stream:
        file.write(stream, [(0, b"k", b"v", None)])
    monkeypatch.setattr(output, "LINE_S", math.inf)
    resolve = socket.getaddrinfo
    monkeypatch.setattr(
        socket,
        "getaddrinfo",
        lambda host, port, *_: resolve(host, port, 0, socket.SOCK_STREAM, 0, socket.AI_NUMERICHOST),
    )

    def checked(*words: str) -> tuple[int, str]:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"junk")))
        with contextlib.redirect_stdout(io.TextIOWrapper(io.BytesIO())):
            status = main(words)
        error = capsys.readouterr().err
        assert status in exit_status.MEANINGS, words
        if status and (words[0], status) not in (("doctor", 2), ("verify", 1)):  # these print findings
            assert error.startswith("ironkv"), (words, error)
            assert error.count("\n") == 1, (words, error)
            assert "internal error" not in error, words
            assert "Errno" not in error, (words, error)
        return status, error

    return checked


def line(name: str, port: int) -> list[str]:
    return f"{name} {LINES[name]}".format(port=port).split()


def test_every_subcommand_is_tried() -> None:
    assert PARSERS.keys() - {"archive", "cluster", "config", "proxy", "serve"} == LINES.keys()


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("name", LINES)
def test_odd_values_of_every_argument(name: str, run: Run, port: int) -> None:
    words = line(name, port)
    actions = [action for action in PARSERS[name]._actions if action.nargs != 0]
    if name in ONLINE and name != "status":  # all have the same connection options
        actions = [action for action in actions if action.default != argparse.SUPPRESS]
    positional = [
        action for action in actions if not action.option_strings and action.nargs != argparse.PARSER
    ]
    flags = [action.option_strings[-1] for action in actions if action.option_strings]
    for turn, value in enumerate(VALUES):
        for at in range(len(name.split()), len(name.split()) + len(positional)):
            run(*words[:at], value, *words[at + 1 :])
        for flag in in_turn(flags, turn, parts_in_ci=6):
            tls = ["--tls"] if flag in ("--cacert", "--cert") else []
            run(*words, f"{flag}={value}", *tls)


def test_odd_values_of_the_flags_of_serve(run: Run) -> None:
    """`config print` reads them as `serve` does, and starts no node."""
    for action in PARSERS["serve"]._actions:
        for value in VALUES if action.nargs != 0 else ():
            run("config", "print", *action.option_strings[-1:], value)


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("name", LINES)
def test_unknown_and_incomplete_arguments(name: str, run: Run, port: int) -> None:
    words = line(name, port)
    assert run(*words, "--nonsense")[0] == exit_status.USAGE
    for action in PARSERS[name]._actions:
        if action.option_strings and action.nargs is None:
            assert run(*words, action.option_strings[-1])[0] == exit_status.USAGE
        elif action.required and not action.option_strings:
            assert run(*name.split())[0] == exit_status.USAGE


@pytest.mark.sweep
@pytest.mark.smoke
@pytest.mark.parametrize(
    "reply",
    [
        b"",
        b"HTTP/1.0 400 Bad Request\r\n",
        b":x\r\n",
        b"+OK\r\n",
        b"*1\r\n:1\r\n",
        b"-ERR unknown command 'RAFT'\r\n",
    ],
)
def test_a_server_that_is_no_node(reply: bytes, run: Run) -> None:
    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError):
                while reply and self.request.recv(1 << 16):
                    self.request.sendall(reply * 2)  # for a pipeline of two

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        serving = threading.Thread(target=server.serve_forever, args=(0.01,))
        serving.start()
        try:
            # An import needs no IronKV, and the changes of members are complete with any reply but an error.
            for name in ("status", "doctor", "members", "members transfer", "snapshot", "backup", "migrate"):
                assert run(*line(name, server.server_address[1]))[0], name
            for name in ("shards", "shards add", "shards rebalance"):
                assert run(*line(name, server.server_address[1]))[0], name
            if not reply.startswith(b"-"):
                assert run(*line("import", server.server_address[1]))[0] == exit_status.UNAVAILABLE
        finally:
            server.shutdown()
            serving.join()


@pytest.mark.sweep
@pytest.mark.smoke
@pytest.mark.parametrize(
    ("words", "status", "text"),
    [
        ("stauts", 64, "did you mean 'status'?"),
        ("serve rdb", 64, "use `ironkv import`"),
        ("serve --nonsense", 64, "no such flag"),
        ("serve folder", 66, "Is a directory"),
        ("config convert junk --pass=hidden", 64, "unknown option --pass"),
        ("cluster", 64, "name a command"),
        ("cluster strat", 64, "did you mean 'start'?"),
        ("cluster start --dir new --port 65533", 64, "--port must be at most 65530"),
        ("cluster start --dir new --port {port}", 69, "choose others with --port"),
        ("cluster stop --dir new", 66, "creates one"),
        ("status -p {port}", 69, "Connection refused"),
        ("status -h 127.0.0.1:6379", 64, "use -p for the port"),
        ("status -u http://:hidden@localhost", 64, "must have the form redis://"),
        ("status --tls --cacert missing", 66, "missing: No such file"),
        ("status --tls --cacert junk", 64, "contains no certificate"),
        ("migrate", 64, "name the source"),
        ("import rdb -u redis://127.0.0.1/3", 64, "must not name a database"),
        ("import junk", 70, "RDB"),
        ("import rdb --flush", 1, "--flush needs an IronKV backup"),
        ("import rdb --flush --db 0", 64, "cannot be combined with --keys or --db"),
        ("import file:///archive --without 7 --flush", 64, "--flush needs --at"),
        ("dump junk", 70, "junk is not an IronKV backup"),
        ("backup junk", 1, "--force replaces it"),
        ("backup junk --verify", 70, "junk is not an IronKV backup"),
        ("backup missing/new", 66, "missing: No such file"),
        ("export data folder --force", 64, "folder is not a regular file"),
        ("export data new --at 99", 1, "--at 99 is out of reach"),
        ("dump folder", 66, "is not the data directory"),
        ("dump data --from 1", 64, "need --log"),
        ("verify data ./data", 64, "named twice"),
        ("recover data --into new --cluster c2", 1, "not confirmed"),
    ],
)
def test_usual_mistakes(words: str, status: int, text: str, run: Run, port: int) -> None:
    found, error = run(*words.format(port=port).split())
    assert (found, text in error) == (status, True), error
    assert "hidden" not in error
    assert not os.path.exists("new"), "nothing is left behind"


@pytest.mark.parametrize(
    "text", ["[", "node = 3", "[server]\nport = 99999", "[server]\nport = 'x'", "\udcff"]
)
def test_invalid_file_of_a_local_node(text: str, run: Run) -> None:
    Path("config").mkdir()
    Path("config/node1.toml").write_text(text, errors="surrogateescape")
    status, error = run("cluster", "status")
    assert (status, "node1.toml" in error) == (exit_status.USAGE, True)


@pytest.mark.system
@pytest.mark.parametrize("command", ["export ../data new.rdb", "dump ../junk"])
def test_a_denied_permission_names_the_file_and_the_user(run: Run, tmp_path: Path, command: str) -> None:
    Path("junk").chmod(0)
    Path("folder").chmod(0o500)
    words = [sys.executable, "-m", "ironkv.cli", *command.split()]
    with launch(words, cwd="folder", stderr=subprocess.PIPE) as tool:
        error = tool.communicate()[1].decode()
    assert tool.returncode == exit_status.NO_PERMISSION
    assert f"{tmp_path / ('junk' if 'junk' in command else 'folder/new.rdb')}: " in error
    assert f"the user {user_name()}" in error


def test_a_bug_is_one_line_too(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr("ironkv.cli.online.status.run", lambda options: 1 // 0)
    assert main(["status"]) == exit_status.FATAL_ERROR
    assert "internal error, please report it: ZeroDivisionError" in capsys.readouterr().err


def test_ctrl_c_during_the_imports(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("ironkv.cli.parser.Subcommand.load", interrupted)
    assert main(["status"]) == exit_status.INTERRUPTED


@pytest.mark.system
def test_closed_standard_streams(port: int) -> None:
    command = f'"$0" -m ironkv.cli members remove n1 -p {port} <&- >&-'
    done = subprocess.run(["sh", "-c", command, sys.executable], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr.count("\n")) == (exit_status.USAGE, 1), done.stderr


@pytest.mark.parametrize(
    "words",
    [
        "dump data --log --key a --key b",
        "dump data --keys a --keys b",
        "dump data --db 0 --db 1",
        "import backup --keys a --keys b",
        "import backup --db 0 --db 1",
    ],
)
def test_a_repeated_selection_is_refused(words: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(words.split()) == exit_status.USAGE
    assert "may be given only once" in capsys.readouterr().err


@pytest.mark.parametrize(("option", "hint"), [("--key user:7", "--keys"), ("--cluster staging", "--into")])
def test_an_import_ignores_no_option_that_seems_to_limit_it(
    option: str, hint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(f"import backup --replace {option}".split()) == exit_status.USAGE
    assert hint in capsys.readouterr().err
