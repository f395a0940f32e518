"""The tools take their connection from the environment, and options override it."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from ironkv.admin.client.access import Unreachable
from ironkv.admin.client.connection import PASSWORDS, USER
from ironkv.admin.local.nodes import Facts, Node, NodeFileSettings
from ironkv.admin.local.proxy import accepts_connections
from ironkv.cli.__main__ import main
from ironkv.cli.local.status import wrong_password
from ironkv.cli.online.connection_options import (
    DEFAULTS,
    ENDPOINTS,
    TLS_VARIABLES,
    access_from,
    endpoints_from,
    with_environment,
)
from ironkv.cli.online.status import _read_again
from ironkv.cli.parser import parse
from ironkv.config import local_cluster
from ironkv.config.sources import load
from ironkv.testing import Cluster, free_ports, wait_for
from tests.cli.secure_cluster import secure_cluster
from tests.cluster.conftest import CALM

VARIABLES = (ENDPOINTS, USER, *PASSWORDS, *TLS_VARIABLES.values())


@pytest.mark.parametrize(
    ("words", "addresses", "login", "uses_tls"),
    [
        ("status", [("a", 6379), ("b", 7000), ("::1", 7002)], ("ann", "secret"), True),
        ("status -h b", [("b", 6379)], ("ann", "secret"), True),
        ("status c:7004", [("c", 7004)], ("ann", "secret"), True),
        ("status -p 7000 --no-tls", [("127.0.0.1", 7000)], ("ann", "secret"), False),
        ("members --no-tls remove n3 -h b --user bob", [("b", 6379)], ("bob", "secret"), False),
        ("status -u redis://:other@b", [("b", 6379)], ("", "other"), True),
    ],
)
def test_each_option_overrides_only_its_own_variable(
    words: str, addresses: list[tuple[str, int]], login: tuple[str, str], uses_tls: bool
) -> None:
    os.environ.update(
        IRONKV_ENDPOINTS="rediss://a, b:7000,[::1]:7002", IRONKV_USER="ann", IRONKV_PASSWORD="secret"
    )
    endpoints = endpoints_from(parse(words.split()))
    assert [(each.host, each.port) for each in endpoints] == addresses
    for each in endpoints:
        assert ((each.user, each.password), each.context is not None) == (login, uses_tls)


@pytest.mark.system
def test_the_other_local_nodes_answer_for_a_dead_node_at_the_default_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def ports(*words: str) -> list[int]:
        return [each.port for each in endpoints_from(parse(["status", *words]))]

    with Cluster(parent=tmp_path, settings=CALM) as cluster:
        first, second, third = cluster.nodes
        monkeypatch.chdir(cluster.directory)
        monkeypatch.setitem(DEFAULTS, "port", first.port)
        first.kill()
        assert ports() == [first.port], "this user has not started the cluster with `ironkv cluster`"
        local_cluster.LOCK.touch()
        assert ports() == [first.port, second.port, third.port]
        assert access_from(parse(["status"])).port != first.port
        assert ports("-p", str(first.port)) == [first.port]
        for port in (second.port, *free_ports(1)):
            monkeypatch.setitem(DEFAULTS, "port", port)
            assert ports() == [port], "a node that runs, or another server, has no substitute"


def test_a_local_cluster_is_not_reached_with_the_tls_of_another_cluster() -> None:
    os.environ.update(IRONKV_ENDPOINTS="rediss://a", IRONKV_CACERT="ca.pem")
    for tool in ("status", "proxy"):
        given = with_environment(parse([tool, "--dir", "here"]))
        assert (given.endpoints, given.tls, given.cacert) == ([], False, None)


@pytest.mark.parametrize(
    ("variables", "login", "advice"),
    [
        ({USER: "op"}, ("", "of the file"), "set IRONKV_PASSWORD"),
        ({"REDISCLI_AUTH": "a"}, ("", "a"), "correct or unset REDISCLI_AUTH"),
        (
            {USER: "op", "IRONKV_PASSWORD": "b"},
            ("op", "b"),
            "correct or unset IRONKV_USER and IRONKV_PASSWORD",
        ),
    ],
)
def test_login_at_a_local_node_has_one_source(
    tmp_path: Path, variables: dict[str, str], login: tuple[str, str], advice: str
) -> None:
    file = tmp_path / "node1.toml"
    file.write_text('[server]\nrequirepass = "of the file"')
    node = Node(NodeFileSettings.read(file), tmp_path, environment=variables)
    assert (node.access.user, node.access.password) == login
    assert wrong_password([node], {"node1": Facts.locked()}) == f"node1: wrong password; {advice}"


@pytest.mark.parametrize("listed", ["redis://ann:hunter2@a", "hunter2@a", "a:hunter2", "a/1", "http://a"])
def test_an_invalid_list_is_wrong_usage(listed: str, capsys: pytest.CaptureFixture[str]) -> None:
    os.environ[ENDPOINTS] = listed
    assert main(["status"]) == 64
    message = capsys.readouterr().err
    assert ENDPOINTS in message
    assert "hunter2" not in message


def test_a_node_reads_none_of_the_variables() -> None:
    assert load([], dict.fromkeys(VARIABLES, "x")).sources == load([], {}).sources


@pytest.mark.system
def test_every_tool_works_without_options_while_the_first_node_is_down(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with secure_cluster(tmp_path) as (cluster, variables):
        os.environ.update(variables)
        cluster.nodes[0].kill()
        cluster.wait_for_leader()
        wait_for(lambda: main(["backup", str(tmp_path / "backup"), "--leader"]) == 0, "a backup")
        for words in (
            ["members"],
            ["snapshot"],
            ["shards"],
            ["archive", f"file://{tmp_path}/archive", "--once"],
            ["import", str(tmp_path / "backup")],
        ):
            assert main(words) == 0, capsys.readouterr()
        for tool in ("status", "doctor"):
            capsys.readouterr()
            assert main([tool]) != 0
            assert "node1 is down" in capsys.readouterr().out

        [port] = free_ports(1)
        with subprocess.Popen([sys.executable, "-m", "ironkv.cli", "proxy", "--port", str(port)]) as proxy:
            try:
                wait_for(lambda: accepts_connections(port), "the proxy listens")
                with access_from(parse(["status", "-p", str(port), "--no-tls"])).connect() as client:
                    assert client.call("SET", "k", "v") == "OK"
            finally:
                proxy.kill()

        assert main(["status", "-a", "wrong"]) == 77


@pytest.mark.system
@pytest.mark.extended
def test_a_node_that_is_frozen_or_has_no_leader_is_the_last_choice(tmp_path: Path) -> None:
    with Cluster(parent=tmp_path, settings=CALM) as outage, Cluster(1, parent=tmp_path) as healthy:
        frozen, dead, alone = outage.nodes
        process = frozen.process()
        assert process is not None
        os.kill(process.pid, signal.SIGSTOP)
        dead.kill()

        def chosen_port(*nodes: str) -> int:
            os.environ[ENDPOINTS] = ",".join(nodes)
            return access_from(parse(["status"])).port

        good = healthy.nodes[0]
        wait_for(lambda: chosen_port(alone.address, good.address) == good.port, "it has no leader")
        assert chosen_port(frozen.address, dead.address, alone.address) == alone.port
        with pytest.raises(Unreachable, match=f"{dead.address}: .*refused; {frozen.address}: timed out"):
            chosen_port(dead.address, frozen.address)


@pytest.mark.system
def test_a_removed_node_is_not_chosen(tmp_path: Path) -> None:
    with Cluster(2, parent=tmp_path, settings=CALM) as cluster:
        leader = cluster.wait_for_leader()
        (removed,) = cluster.followers(leader)
        cluster.write("RAFT", "REMOVE", removed.id)
        wait_for(lambda: (facts := removed.facts()) and facts.all["raft_member"] == "0", "it knows")
        os.environ[ENDPOINTS] = f"{removed.address},{leader.address}"
        assert access_from(parse(["status"])).port == leader.port
        _, known, _ = _read_again(endpoints_from(parse(["status", "--watch"])))
        assert [each.port for each in known] == [leader.port]
