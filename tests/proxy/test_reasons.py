"""The reason of a failed connection reaches the client, the log and the doctor."""

import ssl

import pytest

from ironkv.admin.diagnosis import cluster_checks, proxy_checks
from ironkv.admin.diagnosis.findings import Finding, Level
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.errors import CommandError
from ironkv.proxy import replies
from tests.support.proxy_clusters import answer_as_stranger
from tests.support.virtual_cluster import Cluster
from tests.support.virtual_proxy import VirtualProxy


@pytest.fixture
def proxy(cluster: Cluster) -> VirtualProxy:
    return VirtualProxy(cluster, failover_timeout_s=3.0)


def statuses(cluster: Cluster) -> list[NodeStatus]:
    nodes = []
    for name, node in cluster.nodes.items():
        [text] = node.client().ask("INFO everything health")
        info = dict(line.split(":", 1) for line in text.decode().splitlines() if ":" in line)
        nodes.append(NodeStatus(name, "10.0.0.1", 0, info))
    return nodes


def findings(cluster: Cluster) -> list[Finding]:
    """Return the problems that the doctor finds with the proxy."""
    return [each for each in proxy_checks.judge(statuses(cluster)) if each.is_problem]


def test_the_doctor_counts_the_clients_that_wait_in_an_outage(cluster: Cluster, proxy: VirtualProxy) -> None:
    apps = [proxy.client(), proxy.client()]
    proxy.kill("node2")
    proxy.kill("node3")
    for app in apps:
        app.send("INCR n")
    nodes = statuses(cluster.advance(2_000))
    [finding] = cluster_checks._leader(nodes, nodes)
    assert finding.text.startswith("there is no leader, so nothing can be written (2 clients are waiting)")


def test_new_connections_fail_while_the_polls_work(
    cluster: Cluster, proxy: VirtualProxy, caplog: pytest.LogCaptureFixture
) -> None:
    proxy.connect_error = OSError("no local port is free")
    apps = [proxy.client().send("INCR n") for _ in range(5)]
    cluster.advance(3_200)
    before_login = "cannot connect to <hidden>: no local port is free"
    for app in apps:
        assert app.take() == [f"-LOADING the leader is node2, but the proxy {before_login}"]
    failure = "cannot connect to 10.0.0.1:7001: no local port is free"
    assert caplog.text.count(failure) == 1
    [finding] = findings(cluster)
    assert failure in finding.text


def test_an_unknown_authority_has_a_remedy(cluster: Cluster, proxy: VirtualProxy) -> None:
    error = ssl.SSLCertVerificationError()
    error.verify_message = "unable to get local issuer certificate"
    proxy.connect_error = error
    proxy.client().send("INCR n")
    cluster.advance(3_200)
    [finding] = findings(cluster)
    assert "install the new proxy.tar" in finding.text


def test_a_partition_from_the_leader_is_no_election(cluster: Cluster, proxy: VirtualProxy) -> None:
    app = proxy.client()
    assert app.ask("INCR n") == [1]
    proxy.mute("node2")
    app.send("INCR n", "GET n")
    cluster.advance(4_000)
    unknown, refused = app.take()
    assert replies.is_unknown(unknown.encode())
    assert "happened: the leader is node2, but the proxy cannot connect" in unknown
    assert "CLUSTERDOWN" not in unknown
    failure = "cannot connect to 10.0.0.1:7001: no answer"
    assert refused == f"-CLUSTERDOWN the leader is node2, but the proxy {failure}"
    [finding] = findings(cluster)
    assert finding.level is Level.TROUBLE
    assert failure in finding.text


def test_an_unknown_transaction_is_not_reported_as_aborted(cluster: Cluster, proxy: VirtualProxy) -> None:
    app = proxy.client()
    assert app.ask("INCR n") == [1]
    proxy.mute("node2")
    app.send("MULTI", "INCR n", "EXEC")
    cluster.advance(4_000)
    assert app.take()[-1].startswith("-UNKNOWN the proxy got no reply")


def test_an_unreachable_follower_is_reported_only_if_it_runs(cluster: Cluster, proxy: VirtualProxy) -> None:
    proxy.mute("node3")
    cluster.advance(3_000)
    [finding] = findings(cluster)
    assert "10.0.0.1:7002: no answer" in finding.text
    proxy.kill("node3")
    cluster.advance(1_000)
    assert not findings(cluster)
    cluster.boot("node3").advance(1_500)
    assert not findings(cluster)


def test_without_a_leader_the_error_names_each_node(cluster: Cluster, proxy: VirtualProxy) -> None:
    app = proxy.client()
    assert app.ask("INCR n") == [1]
    for name in cluster.names:
        proxy.kill(name)
    cluster.advance(3_200)
    [error] = app.ask("CONFIG GET maxmemory")
    assert error.startswith("-CLUSTERDOWN the proxy finds no leader")
    assert "10.0.0.1:7002: Connection refused" in error


def test_nodes_that_are_busy_are_not_said_to_be_down(cluster: Cluster, proxy: VirtualProxy) -> None:
    """All nodes are silent while they apply the writes of a script that has deleted a million keys."""
    app = proxy.client()
    assert app.ask("INCR n") == [1]
    for name in cluster.names:
        proxy.mute(name)
    cluster.advance(11_000)
    [error] = app.ask("CONFIG GET maxmemory")
    silent = "; ".join(f"10.0.0.1:{port}: no answer" for port in (7000, 7001, 7002))
    assert error == f"-CLUSTERDOWN the proxy finds no leader ({silent})"


def test_a_client_without_a_login_learns_the_cause_but_no_address(
    cluster: Cluster, proxy: VirtualProxy
) -> None:
    assert proxy.client().ask("CONFIG SET requirepass secret") == [b"OK"]
    connected = proxy.client()
    assert connected.ask("GET n")[0].startswith("-NOAUTH")
    for name in cluster.names:
        proxy.kill(name)
    cluster.advance(3_200)
    [error] = connected.ask("CONFIG GET maxmemory")
    assert " the proxy finds no leader" in error
    assert "<hidden>: Connection refused" in error
    assert "10.0.0.1" not in error


@pytest.mark.parametrize(
    ("reason", "shown"),
    [
        ("(n:6379: cannot resolve n: no answer)", "(<hidden>: cannot resolve <hidden>: no answer)"),
        (
            "[fd00::1]:6379: the certificate is not for fd00::1",
            "<hidden>: the certificate is not for <hidden>",
        ),
        ("DNS has not answered for n.example; timed out", "DNS has not answered for <hidden>; timed out"),
        ("MOVED 7 announced.example:6379", "MOVED 7 <hidden>"),
    ],
)
def test_addresses_are_hidden_in_quoted_reasons(reason: str, shown: str) -> None:
    hosts = ["n", "n.example", "fd00::1"]
    assert replies.without_addresses(reason.encode(), hosts) == shown.encode()


def test_a_redis_at_the_address_of_a_node_does_not_reveal_the_session(
    cluster: Cluster, proxy: VirtualProxy
) -> None:
    def like_redis(client: object, args: list[bytes]) -> None:
        raise CommandError(f"ERR unknown command 'IRONKV', with args beginning with: '{args[2].decode()}'")

    assert proxy.client().ask("INCR n") == [1]
    cluster.nodes["node1"].server.loop.handlers["IRONKV|LEADER"] = like_redis
    cluster.advance(1_500)
    shard = proxy.proxy.shards.first
    assert "unknown command 'IRONKV'" in shard.tracker.problems()
    assert shard.session.id.decode() not in shard.tracker.problems()


def test_a_stranger_at_the_address_of_a_seed_is_logged_once(
    cluster: Cluster, proxy: VirtualProxy, caplog: pytest.LogCaptureFixture
) -> None:
    answer_as_stranger(cluster, "node1")
    cluster.advance(6_000)
    assert caplog.text.count("10.0.0.1:7000: belongs to another cluster") == 1


def test_a_busy_leader_is_not_said_to_follow(cluster: Cluster, proxy: VirtualProxy) -> None:
    proxy.mute("node2")
    cluster.advance(1_000)
    assert "10.0.0.1:7001: no answer" in proxy.proxy.shards.first.tracker.problems()


def test_the_text_that_older_proxies_match_is_unchanged() -> None:
    text = b"-UNKNOWN leadership moved while this write was in flight: it may or may not have happened\r\n"
    assert text == replies.UNKNOWN
