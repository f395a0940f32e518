"""The directory that `ironkv cluster start` creates. tests/deploy/test_release.py starts its nodes."""

import socket
from pathlib import Path

import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.local.directory import VARIABLE, ClusterDirectory, share_secret
from ironkv.config.access import access_settings
from ironkv.config.sources import load
from ironkv.storage.origins import Origin, write_origins
from tests.support.ports import port_for_a_cluster, ports_from

pytestmark = pytest.mark.system


@pytest.mark.parametrize("count", [1, 5])
def test_nodes_have_every_second_port(count: int, tmp_path: Path) -> None:
    port = port_for_a_cluster()
    directory = ClusterDirectory(tmp_path / "new" / "cluster")
    directory.create(ports_from(port, count))
    loaded = [load(["--config", str(file)], {}) for file in directory.files()]
    assert [each.server.port for each in loaded] == [port + 2 * number for number in range(count)]
    assert {each.cluster.enabled for each in loaded} == {count > 1}


def test_a_taken_http_port_is_passed_over(tmp_path: Path) -> None:
    port = port_for_a_cluster()
    directory = ClusterDirectory(tmp_path)
    with socket.create_server(("127.0.0.1", port + 2000)):
        directory.create(ports_from(port, 2))
    assert [node.settings.http_port for node in directory.open().nodes] == [port + 2001, port + 2002]


def test_options_that_contradict_the_directory_are_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    port = port_for_a_cluster()
    ClusterDirectory(tmp_path).create(ports_from(port, 3))
    for other in (["--port", str(port + 1)], ["--nodes", "5"]):
        assert main(["cluster", "start", "--dir", str(tmp_path), *other]) == 64
        assert f"already has a cluster with --port {port} --nodes 3" in capsys.readouterr().err


def test_the_directory_is_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(VARIABLE, "named")
    assert ClusterDirectory.find(None).path == tmp_path / "named"
    assert ClusterDirectory.find(None).path == tmp_path / "ironkv-cluster"
    ClusterDirectory(tmp_path).create(ports_from(port_for_a_cluster(), 1))
    assert ClusterDirectory.find(None).path == tmp_path
    assert ClusterDirectory.find(Path("given")).path == tmp_path / "given"


@pytest.mark.smoke
@pytest.mark.parametrize(("continued_ms", "is_new"), [(None, False), (0, True), (1, False)])
def test_restored_cluster_gets_a_secret_and_a_token_at_its_first_start(
    tmp_path: Path, continued_ms: int | None, is_new: bool
) -> None:
    directory = ClusterDirectory(tmp_path)
    directory.create(ports_from(port_for_a_cluster(), 3))
    cluster = directory.open()
    for node in cluster.nodes:
        node.data_dir.mkdir(parents=True)
        (node.data_dir / "identity").touch()
        if continued_ms is not None:
            write_origins(node.data_dir, 1, (Origin("0" * 16, 1, 1, continued_ms),))
    share_secret(cluster, make=True)
    assert (tmp_path / "data" / "cluster.secret").exists() == is_new
    assert bool(directory.share_token(cluster)) == is_new


def test_further_shard_takes_the_access_settings_of_the_first(tmp_path: Path) -> None:
    directory = ClusterDirectory(tmp_path)
    directory.create(ports_from(port_for_a_cluster(), 1), shards=1)
    (tmp_path / "data").mkdir()
    (file,) = directory.files()
    text = file.read_text().replace("[server]", '[server]\nsentinel_discovery = "open"\nusers = "app on"')
    file.write_text(f'{text}\n[archive]\nurl = "file:///backups"\n')
    directory.add_shard("shard2")
    first, new = (load(["--config", str(each)], {}) for each in directory.files())
    for key in (*access_settings(first), "server.users"):
        assert new.value(key) == first.value(key)


@pytest.mark.parametrize(
    ("user", "expected"), [("", "current"), ("default", "current"), ("op", "of the file")]
)
def test_further_shard_gets_the_current_password_of_default(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, user: str, expected: str
) -> None:
    directory = ClusterDirectory(tmp_path)
    directory.create(ports_from(port_for_a_cluster(), 1), shards=1)
    (tmp_path / "data").mkdir()
    (file,) = directory.files()
    file.write_text(file.read_text().replace("[server]", '[server]\nrequirepass = "of the file"'))
    monkeypatch.setenv("IRONKV_PASSWORD", "current")
    monkeypatch.setenv("IRONKV_USER", user)
    directory.add_shard("shard2")
    assert load(["--config", str(directory.files()[1])], {}).server.requirepass == expected
