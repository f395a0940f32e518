"""Files under deploy/: the node accepts their settings, and the tools of each format accept the files."""

import re
import socket
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any

import pytest
import yaml

from ironkv.cli.parser import parse
from ironkv.config import settings as config
from ironkv.config import sources
from ironkv.testing import Cluster
from tests.programs import SYSTEMD_ANALYZE
from tests.support.containers import DOCKER, ROOT, compose, image_environment

UNIT = ROOT / "deploy" / "systemd" / "ironkv@.service"


def services() -> dict[str, Any]:
    """Return the compose services that are nodes."""
    return {name: each for name, each in compose()["services"].items() if name.startswith("node")}


@pytest.mark.parametrize("name", ["node1", "node2", "node3"])
def test_each_compose_service_is_a_node_of_the_cluster(name: str) -> None:
    service = services()[name]
    assert service["command"] == ["--config", "/etc/ironkv/cluster.toml"]
    given = {
        name: re.sub(r"\$\{\w+:-(.*)\}", r"\1", text)
        for name, text in service["environment"].items()
        if text is not None  # such a variable is passed on only if it is set
    }
    environment = {**image_environment(), **given}
    wanted = {name: text for name, text in environment.items() if ":?" in text}
    assert {name: text.split(":?")[0] for name, text in wanted.items()} == {
        "IRONKV_SERVER_REQUIREPASS": "${IRONKV_SERVER_REQUIREPASS",
        "IRONKV_CLUSTER_SECRET": "${IRONKV_CLUSTER_SECRET",
        "IRONKV_HTTP_TOKEN": "${IRONKV_HTTP_TOKEN",
    }, "each purpose has a secret of its own"
    environment |= {name: f"{name} of this cluster" for name in wanted}
    settings = sources.load(["--config", str(DOCKER / "cluster.toml")], environment)
    del environment["IRONKV_CLUSTER_SECRET"]
    with pytest.raises(config.ConfigError, match=r"cluster.secret = .* listens on 0\.0\.0\.0"):
        sources.load(["--config", str(DOCKER / "cluster.toml")], environment)
    assert settings.forwards, "clients of this machine need not find the leader"
    assert service["environment"]["IRONKV_CLUSTER_HOLD_FEATURE_LEVEL"] is None, "an upgrade sets it in .env"
    assert service["restart"] == "unless-stopped", "on-failure would not start it after a reboot"
    assert settings.node.id == name == service["hostname"]
    assert (settings.server.bind, settings.server.port) == ("0.0.0.0", 6379)
    assert (settings.cluster.port, settings.http.bind) == (6380, "0.0.0.0")
    assert [(node.id, node.host) for node in settings.cluster.nodes] == [(n, n) for n in services()]
    assert Path(settings.node.data_dir) == Path("/data")
    assert f"{name}:/data" in service["volumes"]
    assert service["read_only"]
    assert (settings.archive.url, "archive:/archive" in service["volumes"]) == ("file:///archive", True)


def test_compose_proxy_serves_other_containers_and_this_machine_only() -> None:
    proxy = compose()["services"]["proxy"]
    options = parse([*proxy["entrypoint"][1:], *proxy["command"]])
    assert (options.port, options.fail_fast_port) == (6379, 6380)
    assert options.nodes == [(name, 6379) for name in services()]
    assert "network_mode" not in proxy
    assert "--bind=0.0.0.0" in proxy["command"]
    published = [re.sub(r"\$\{\w+:-(.*)\}", r"\1", word) for word in proxy["ports"]]
    assert published == [f"127.0.0.1:{port}:{port}" for port in (6379, 6380, options.http_port)]
    assert str(options.http_port) == proxy["environment"]["IRONKV_HTTP_PORT"]


def test_compose_tools_are_in_the_network_of_the_nodes() -> None:
    tools = compose()["services"]["ctl"]
    assert tools["environment"]["IRONKV_ENDPOINTS"].split(",") == [f"{name}:6379" for name in services()]
    assert "network_mode" not in tools


@pytest.mark.system
@pytest.mark.parametrize(
    ("command", "is_protected", "password"),
    [
        (["redis-server"], False, ""),
        (["redis-server", "--requirepass secret", "--save 1 1 ", "--appendonly yes"], False, "secret"),
        (["redis-server", "--protected-mode", "yes"], True, ""),
        (["redis-server", "redis.conf"], True, "of-the-file"),
        (["--maxmemory", "1gb"], True, ""),
    ],
)
def test_image_accepts_the_commands_of_the_image_of_redis(
    command: list[str], is_protected: bool, password: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first two commands are those of Testcontainers. `run_containers` starts a real container."""
    monkeypatch.chdir(tmp_path)
    Path("redis.conf").write_text("requirepass of-the-file\n")
    Path("ironkv-server").write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    Path("ironkv-server").chmod(0o755)
    said = subprocess.check_output([DOCKER / "entrypoint.sh", *command], env={"PATH": tmp_path}, text=True)
    settings = sources.load(said.replace("/etc/ironkv", str(DOCKER)).splitlines(), image_environment())
    assert (settings.server.protected_mode, settings.server.requirepass) == (is_protected, password)


def test_compose_builds_the_image_once() -> None:
    """podman-compose would run three builds side by side, and take almost three times as long."""
    assert [name for name, each in compose()["services"].items() if "build" in each] == ["node1"]


def test_nodes_leave_the_default_port_to_the_proxy() -> None:
    published = {name: [port.split(":")[1] for port in each["ports"]] for name, each in services().items()}
    assert published == {"node1": ["7000", "8379"], "node2": ["7002", "8381"], "node3": ["7004", "8383"]}


def test_compose_nodes_have_addresses_that_are_valid_in_containers() -> None:
    environment = {"IRONKV_CLUSTER_SECRET": "a secret of the nodes", **image_environment()}
    settings = sources.load(["--config", str(DOCKER / "cluster.toml")], environment)
    scraped = yaml.safe_load((DOCKER / "monitoring" / "prometheus.yml").read_text())["scrape_configs"][0]
    for node in settings.cluster.nodes:
        service = services()[node.id]
        assert node.announce_host is None, "the proxy would warn that it cannot reach that address"
        assert service["ports"][1] == f"127.0.0.1:{node.http_port}:{node.http_port}"
        # The health check of the image reads this variable.
        assert service["environment"].get("IRONKV_HTTP_PORT", "8379") == str(node.http_port)
        assert f"{node.host}:{node.http_port}" in scraped["static_configs"][0]["targets"]


def test_monitoring_services_use_existing_files() -> None:
    """Prometheus and Grafana run with `--profile monitoring`."""
    whole = compose()
    watching = {
        name: each for name, each in whole["services"].items() if each.get("profiles") == ["monitoring"]
    }
    assert watching.keys() == {"prometheus", "grafana"}
    for each in watching.values():
        for volume in each["volumes"]:
            source = volume.split(":")[0]
            assert (DOCKER / source).is_file() if source.startswith(".") else source in whole["volumes"]
    provided = yaml.safe_load((DOCKER / "monitoring" / "dashboards.yaml").read_text())["providers"][0]
    assert any(f":{provided['options']['path']}/" in volume for volume in watching["grafana"]["volumes"])
    assert "token" not in str(watching).lower()


@pytest.mark.system
def test_dockerfile_passes_hadolint() -> None:
    hadolint = Path(sys.executable).with_name("hadolint")
    done = subprocess.run([hadolint, DOCKER / "Dockerfile"], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "")


@pytest.mark.system
@pytest.mark.parametrize("name", sorted(each.name for each in UNIT.parent.glob("*.service")))
def test_systemd_accepts_the_unit_and_its_restrictions(tmp_path: Path, name: str) -> None:
    analyze = SYSTEMD_ANALYZE.require()
    unit = tmp_path / name.replace("@", "@shard1-node1")
    unit.write_text(re.sub(r"/opt/ironkv/bin/ironkv\S*", sys.executable, UNIT.with_name(name).read_text()))
    verify = subprocess.run(
        [analyze, "verify", "--man=no", unit], capture_output=True, text=True, check=False
    )
    assert (verify.returncode, verify.stderr) == (0, "")
    security = subprocess.run(
        [analyze, "security", "--offline=yes", "--no-pager", "--threshold=20", unit],
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert security.returncode == 0, security.stdout[-300:]


def test_sandbox_of_a_node_does_not_hide_the_free_memory() -> None:
    """`ProcSubset=pid` hides /proc/meminfo, and a node without that file assumes unlimited free memory."""
    assert not re.search("^ProcSubset=pid", UNIT.read_text(), re.MULTILINE)


def test_cleaning_one_systemd_unit_deletes_no_data_of_other_nodes() -> None:
    """`systemctl clean --what=state` deletes all directories that `StateDirectory` names."""
    (directories,) = re.findall("^StateDirectory=(.+)", UNIT.read_text(), re.MULTILINE)
    assert directories.split() == ["ironkv/%i"]


@pytest.mark.system
def test_shards_guide_puts_three_shards_on_three_machines(tmp_path: Path) -> None:
    """The guide's commands run with another directory, and the unit's command line reads their files."""
    guide = (ROOT / "ironkv" / "modules" / "shards" / "README.md").read_text()
    (block,) = re.findall(r"^    for shard in .*?^    done$", guide, re.MULTILINE | re.DOTALL)
    script = textwrap.dedent(block).replace("-g ironkv ", "").replace("systemctl enable --now", "echo")
    (command,) = re.findall(r"^ExecStart=\S+ (.+)", UNIT.read_text(), re.MULTILINE)
    leaders = []
    for machine in "123":
        local = f"me={machine}\n" + script.replace("/etc/ironkv/", f"{tmp_path}/")
        units = subprocess.run(
            ["bash", "-euc", local], capture_output=True, text=True, check=True
        ).stdout.split()
        arguments = [command.replace("%i", unit.removeprefix("ironkv@")) for unit in units]
        nodes = [sources.load(each.replace("/etc/ironkv/", f"{tmp_path}/").split(), {}) for each in arguments]
        assert [node.cluster.name for node in nodes] == ["shard1", "shard2", "shard3"]
        assert all(node.redirects for node in nodes)
        used = [(node.server.port, node.cluster.port, node.http.port, node.node.data_dir) for node in nodes]
        assert len({each for of_node in used for each in of_node}) == 12
        leaders += [node.node.id for node in nodes if node.raft.priority]
    assert leaders == ["shard1-node1", "shard2-node2", "shard3-node3"]


@pytest.mark.system
def test_node_notifies_the_service_manager_when_it_is_ready(tmp_path: Path) -> None:
    """The test receives the messages as systemd does for `Type=notify`."""
    path = tmp_path / "notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(path))
        manager.settimeout(60)
        with Cluster(1, parent=tmp_path, environment={"NOTIFY_SOCKET": str(path)}) as cluster:
            assert manager.recv(100) == b"STATUS=Recovering its state"
            assert manager.recv(100) == b"READY=1\nSTATUS=Ready"
            with cluster.nodes[0].connect() as client:
                assert client.call("PING") == "PONG"
            cluster.nodes[0].terminate()
            assert manager.recv(100) == b"STOPPING=1"


def test_no_supervisor_ends_a_long_start() -> None:
    deploy = Path(__file__).parents[2] / "deploy"
    assert "startupProbe:" in (deploy / "kubernetes/ironkv.yaml").read_text()
    assert "TimeoutStartSec=infinity" in (deploy / "systemd/ironkv@.service").read_text()
