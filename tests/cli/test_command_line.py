"""The one program: its help, its common options, completion, and the command lines in the documents."""

import re
import shlex
import socket
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv import exit_status
from ironkv.admin.client.connection import PASSWORDS, Client
from ironkv.cli.__main__ import main
from ironkv.cli.online.connection_options import access_from
from ironkv.cli.parser import SUBCOMMANDS, build_parser, parse, subparsers
from ironkv.hooks.registry import MODULES
from ironkv.version import full_version

ROOT = Path(__file__).resolve().parents[2]
PARSERS = subparsers(build_parser())
REMOVED = re.compile(
    r"(?<![#/\w-])ironkv-(ctl|verify|backup|restore|recover|skip|import|export|cluster)(?![\w:/-])"
)
OTHER_THINGS = re.compile(r'([nN]ame: |claim=|Path\(")ironkv-(backup|cluster)')
"""Objects of Kubernetes, and the default directory of a local cluster."""


def texts(*places: str) -> Iterator[tuple[Path, str]]:
    for path in sorted(path for place in places for path in ROOT.glob(place)):
        if path.is_file() and path.suffix not in (".pyc", ".png", ".woff2"):
            yield path.relative_to(ROOT), path.read_text(errors="replace")


def imports_of(*words: str) -> set[str]:
    """Run the program without installed packages, and return the modules that it has imported."""
    code = "import sys; from ironkv.cli.__main__ import main; main(); print(*sys.modules, file=sys.stderr)"
    command = [sys.executable, "-S", "-c", code, *words]
    return {*subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stderr.split()}


@pytest.mark.system
def test_help_imports_almost_nothing() -> None:
    """This keeps it within 150 ms, which a test on a busy machine cannot measure."""
    modules = imports_of("--help")
    # Of each optional feature, the parser needs the description and the list of its subcommands.
    descriptions = {f"{module.package}{part}" for module in MODULES for part in ("", ".cli")}
    assert {name for name in modules if name.startswith("ironkv.")} - descriptions <= {
        "ironkv.cli", "ironkv.cli.__main__", "ironkv.cli.arguments", "ironkv.cli.parser",
        "ironkv.cli.subcommand", "ironkv.errors", "ironkv.exit_status", "ironkv.modules",
        "ironkv.hooks.module", "ironkv.hooks.registry", "ironkv.system", "ironkv.system.redaction",
        "ironkv.system.log_output", "ironkv.version", "ironkv.cli.pages", "ironkv.hooks",
    }  # fmt: skip
    assert not modules & {"asyncio", "ssl", "subprocess"}


@pytest.mark.system
@pytest.mark.parametrize("verb", ["status", "stop"])
def test_a_local_cluster_is_shown_and_stopped_without_installed_packages(verb: str, tmp_path: Path) -> None:
    (tmp_path / "config").mkdir()
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        (tmp_path / "config" / "node1.toml").write_text(f"[server]\nport = {held.getsockname()[1]}\n")
        assert "error:" not in imports_of("cluster", verb, "--dir", str(tmp_path))


@pytest.mark.parametrize("words", [[], ["-h"], ["--help"], ["help"]])
def test_help_lists_the_subcommands_and_the_exit_statuses(
    words: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(words) == 0
    listed = re.findall(r"^  (\w+)  ", capsys.readouterr().out, re.MULTILINE)
    assert listed == [*SUBCOMMANDS, *map(str, exit_status.MEANINGS)]


@pytest.mark.parametrize("name", PARSERS)
def test_every_subcommand_has_the_common_options(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    for flag in ("--help", "-h"):
        assert main([*name.split(), flag]) == 0
        assert capsys.readouterr().out.startswith("usage: ironkv")
    assert main([*name.split(), "--version"]) == 0
    assert capsys.readouterr().out == f"ironkv {full_version()}\n"
    actions = PARSERS[name]._actions
    assert all(action.help for action in actions if not isinstance(action.choices, dict))
    if name not in ("serve", "proxy", "completion", "cluster", "cluster logs", "config", "config convert"):
        assert any("--json" in action.option_strings for action in actions)


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("status", ("127.0.0.1", 6379, "", None, False)),
        ("status -h db -p 7000 --user u -a p", ("db", 7000, "u", "p", False)),
        ("-h status -p 7000 doctor", ("status", 7000, "", None, False)),
        ("members -p 7000 remove n3", ("127.0.0.1", 7000, "", None, False)),
        ("status -u redis://u:p%40ss@db:7000/2", ("db", 7000, "u", "p@ss", False)),
        ("status -u redis://p@db", ("db", 6379, "", "p", False)),
        ("status -u rediss://:p@[::1]:7000", ("::1", 7000, "", "p", True)),
        ("status -p 1 -u redis://db:7000", ("db", 7000, "", None, False)),
        ("status -u redis://db:7000 -p 1", ("db", 1, "", None, False)),
    ],
)
def test_a_node_is_named_as_for_redis_cli(
    words: str, expected: tuple[object, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in PASSWORDS:
        monkeypatch.delenv(name, raising=False)
    found = access_from(parse(words.split()))
    assert (found.host, found.port, found.user, found.password, found.context is not None) == expected


@pytest.mark.system
def test_a_broken_connection_is_not_taken_for_a_closed_stdout() -> None:
    """BrokenPipeError ends a subcommand with status 0, which would hide a failed backup."""
    with socket.create_server(("127.0.0.1", 0)) as server, Client(*server.getsockname()) as client:
        client.socket.shutdown(socket.SHUT_WR)
        with pytest.raises(ConnectionResetError):
            client.call("PING")


@pytest.mark.smoke
def test_bash_completes_subcommands_and_options(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["completion", "bash"]) == 0
    script = capsys.readouterr().out
    for typed in ("ironkv do", "ironkv cluster sto", "ironkv cluster start --no"):
        script += (
            f"\nCOMP_WORDS=({typed}); COMP_CWORD={typed.count(' ')}; _shtab_ironkv; echo ${{COMPREPLY[@]}}"
        )
    done = subprocess.run(["bash"], input=script, capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["doctor", "stop", "--nodes"]


def test_the_removed_programs_are_named_nowhere() -> None:
    scripts = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
    assert scripts.keys() == {"ironkv", "ironkv-server", "ironkv-dump", "ironkv-compact"}
    places = (
        "*.md",
        "*.sh",
        "*.py",
        "*.yml",
        *(f"{each}/**/*" for each in ("ironkv", "docs", "design", "deploy", "config", "tools")),
    )
    found = [
        f"{path}: {match[0]}"
        for path, text in texts(*places, "tests/deploy/run_containers")
        if path.name != "CHANGELOG.md"  # it says what has replaced them
        for match in REMOVED.finditer(OTHER_THINGS.sub("", text))
    ]
    assert not found


def shown_lines() -> Iterator[str]:
    """Yield the command lines in the code blocks of the documents, and in the examples of the help."""
    blocks = [parser.epilog or "" for parser in PARSERS.values()]
    for _, text in texts("*.md", "docs/*.md", "design/*.md", "ironkv/modules/*/README.md"):
        blocks += re.findall(r"^ *```(?:bash|console|sh)\n(.*?)```", text, re.MULTILINE | re.DOTALL)
    for block in blocks:
        start = r"(?:^ *(?:\$ )?|&& |\| |until )ironkv (?=[-a-z])(?![a-z ]+: )"
        yield from re.findall(
            start + r"(.*?)(?=$|  | [#|><&]|;|'$|' &&$)", re.sub(r"\\\n *", "", block), re.MULTILINE
        )


def test_the_command_lines_of_the_documents_are_valid(capsys: pytest.CaptureFixture[str]) -> None:
    lines = {*shown_lines()}
    assert len(lines) > 20
    wrong = {}
    for line in lines:
        try:
            parse([word for word in shlex.split(line) if not word.endswith("[@]}")])  # an array of options
        except SystemExit as ended:
            if ended.code:
                wrong[line] = capsys.readouterr().err
    assert not wrong


@pytest.mark.parametrize(
    ("line", "bind", "nodes"),
    [
        ("--bind 127.0.0.1 172.17.0.1", "127.0.0.1 172.17.0.1", []),
        ("--bind -::1 * ::* --port 6390 node1", "-::1 * ::*", [("node1", 6379)]),
        ("--bind=127.0.0.1 -::1 node1:7000 node2", "127.0.0.1 -::1", [("node1", 7000), ("node2", 6379)]),
        ("node1 --bind 0.0.0.0 ::1", "0.0.0.0 ::1", [("node1", 6379)]),
        ("--bind :: [fd00::1]:7000", "::", [("fd00::1", 7000)]),
    ],
)
def test_proxy_takes_no_address_of_bind_for_a_node(line: str, bind: str, nodes: list[object]) -> None:
    options = parse(["proxy", *line.split()])
    assert (options.bind, options.nodes) == (bind, nodes)
