"""The ports of a new local cluster, and the tools at its default address."""

import gc
import json
import re
from pathlib import Path

import pytest

from ironkv import exit_status
from ironkv.admin.local.nodes import Node, NodeFileSettings
from ironkv.cli.__main__ import main
from ironkv.cli.failure import Refused
from ironkv.cli.local import lifecycle, ports
from ironkv.cli.local.directory import DEFAULT, ClusterDirectory
from ironkv.cli.local.ports import PROXY_ABOVE, choose_ports
from ironkv.cli.online.connection_options import DEFAULTS
from tests.support.ports import port_for_a_cluster

REDIS = [6379]
ANOTHER_CLUSTER = [6379, 6380, *range(7000, 7006)]


def take(monkeypatch: pytest.MonkeyPatch, taken: list[int]) -> None:
    monkeypatch.setattr(ports, "port_is_free", lambda _, port: port not in taken)
    monkeypatch.setattr(ports, "port_owner", lambda _: "a server")


def options(**given: int) -> tuple[int | None, int | None, int | None]:
    return given.get("port"), given.get("proxy_port"), given.get("fail_fast_port")


@pytest.mark.parametrize(
    ("taken", "given", "expected"),
    [
        ([], {}, (7000, 6379, 6380)),
        ([7003], {}, (7100, 6379, 6380)),
        (REDIS, {"proxy_port": 6390}, (7000, 6390, 6391)),
        (REDIS, {"port": 7500}, (7500, 8500, 8501)),
        (REDIS, {"proxy_port": 0}, (7000, 0, 0)),
        (ANOTHER_CLUSTER, {"proxy_port": 6390}, (7100, 6390, 6391)),
        (ANOTHER_CLUSTER, {"port": 7500}, (7500, 8500, 8501)),
        ([7379, 7381], {"port": 6379}, (6379, 7380, 7382)),
        ([], {"port": 6379, "proxy_port": 6378}, (6379, 6378, 6385)),
        ([6385], {"port": 6379, "proxy_port": 6378}, (6379, 6378, 6386)),
        ([], {"proxy_port": 7005}, (7100, 7005, 7006)),
        ([], {"fail_fast_port": 0}, (7000, 6379, 0)),
        ([], {"port": 7001, "proxy_port": 6379, "fail_fast_port": 6400}, (7001, 6379, 6400)),
    ],
)
def test_one_option_makes_way_for_another_server(
    taken: list[int], given: dict[str, int], expected: tuple[int, int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    take(monkeypatch, taken)
    first, proxy, fail_fast = expected
    assert choose_ports(3, *options(**given)) == (range(first, first + 6), proxy, fail_fast)


@pytest.mark.parametrize(
    ("taken", "given", "message"),
    [
        (REDIS, {}, "port 6379, which the proxy needs, is taken by a server: .* --proxy-port"),
        ([6380], {}, "port 6380, which the proxy needs, is taken by a server: .* --fail-fast-port"),
        ([], {"port": 7000, "proxy_port": 7002}, "nodes need 7000 to 7005: .* --proxy-port"),
        ([], {"port": 7000, "proxy_port": 6999, "fail_fast_port": 7000}, "nodes need .* --fail-fast-port"),
        ([], {"proxy_port": 0, "fail_fast_port": 6380}, "needs a proxy"),
    ],
)
def test_the_proxy_never_moves_from_an_expected_port(
    taken: list[int], given: dict[str, int], message: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    take(monkeypatch, taken)
    with pytest.raises(Refused, match=message):
        choose_ports(3, *options(**given))


@pytest.mark.lint
def test_no_example_takes_the_port_of_django(monkeypatch: pytest.MonkeyPatch) -> None:
    """`--port 7000` would give the proxy port 8000, and `manage.py runserver` could not start."""
    take(monkeypatch, [])
    root = Path(__file__).resolve().parents[2]
    files = [root / "README.md", *root.glob("docs/*.md"), *root.glob("ironkv/modules/*/README.md")]
    files += root.glob("ironkv/cli/**/*.py")
    examples = [line for file in files for line in re.findall(r"cluster start -[^`#\n]*", file.read_text())]
    assert any("--port" in example for example in examples)
    for example in examples:
        found = re.findall(r"--([a-z-]*port)[ =](\d+)", example.replace(" -p ", " --port "))
        nodes, *of_proxy = choose_ports(3, *options(**{n.replace("-", "_"): int(port) for n, port in found}))
        assert 8000 not in [*nodes, *of_proxy], example


def test_nothing_is_written_if_redis_has_the_port(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    take(monkeypatch, REDIS)
    assert main(["cluster", "start", "--dir", str(tmp_path / "new")]) == exit_status.UNAVAILABLE
    assert not (tmp_path / "new").exists()


@pytest.mark.system
@pytest.mark.filterwarnings("ignore:subprocess .* is still running")  # the nodes outlive the command
def test_tools_work_at_the_default_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    first = port_for_a_cluster()
    proxy_port = first + PROXY_ABOVE
    monkeypatch.setattr(ports, "FIRST_NODE_PORT", first)
    monkeypatch.setattr(ports, "PROXY_PORT", proxy_port)
    monkeypatch.setitem(DEFAULTS, "port", proxy_port)
    monkeypatch.setenv("IRONKV_RAFT_ELECTION_TIMEOUT_MS", "3000")  # a busy machine must not cause an election
    monkeypatch.chdir(tmp_path)

    def run(line: str, status: int = 0) -> str:
        assert main(line.split()) == status, capsys.readouterr()
        return capsys.readouterr().out

    try:
        assert run("cluster start").endswith(f" redis://127.0.0.1:{proxy_port}\n")
        shown = json.loads(run("cluster status --json"))["proxy"]
        assert (shown["url"], shown["fail_fast_port"]) == (f"redis://127.0.0.1:{proxy_port}", proxy_port + 1)

        (tmp_path / "elsewhere").mkdir()
        monkeypatch.chdir(tmp_path / "elsewhere")  # here the tools know only the proxy
        for line in ("members", "members transfer", "snapshot", "backup file", "import file --replace --yes"):
            run(line)
        assert len(json.loads(run("status --json"))["nodes"]) == 3

        monkeypatch.chdir(tmp_path)
        run("cluster stop proxy")
        assert "node3" in run("members")
        run("cluster start proxy")
        run("cluster stop node1 node2")
        assert "node1 is down" in run("status", exit_status.FAILED)
    finally:
        ClusterDirectory(tmp_path / DEFAULT).open().kill_all()
        main(["cluster", "stop", "--dir", str(tmp_path / DEFAULT)])
        gc.collect()


def node_with(directory: Path, settings: str) -> Node:
    (directory / "node1.toml").write_text(settings)
    return Node(NodeFileSettings.read(directory / "node1.toml"), directory)


def test_taken_port_of_an_existing_node_has_a_remedy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lifecycle, "port_is_free", lambda *_: False)
    monkeypatch.setattr(lifecycle, "port_owner", lambda _: "a server")
    with pytest.raises(Refused, match=r"Stop that program, .* --port 7500"):
        lifecycle.check_ports([node_with(tmp_path, "")])


@pytest.mark.parametrize("setting", ["ca_cert_file", "cert_file"])
@pytest.mark.parametrize("name", ["missing.pem", "damaged.pem"])
def test_error_of_a_tls_port_names_the_file(tmp_path: Path, setting: str, name: str) -> None:
    (tmp_path / "damaged.pem").write_text("no certificate")
    with pytest.raises(OSError, match=name):
        node_with(tmp_path, f'[tls]\nport = 6379\n{setting} = "{name}"').connect()
