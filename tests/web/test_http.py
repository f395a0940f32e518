"""HTTP port of real nodes over real sockets: metrics, probes, access, hostile clients."""

import http.client
import os
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_openmetrics
from prometheus_client.parser import text_string_to_metric_families

from ironkv.admin.client.connection import Client
from ironkv.testing import Cluster, Node, free_ports, wait_for
from tests.web.conftest import TOKEN, get

pytestmark = pytest.mark.system


def stats(node: Node, token: str | None = None) -> dict[tuple[str, ...], float]:
    """Return the metrics of a node, by name and label values."""
    answer = get(node, "/metrics", token)
    assert answer.status == 200
    return {
        (sample.name, *sample.labels.values()): sample.value
        for family in text_string_to_metric_families(answer.text)
        for sample in family.samples
    }


def test_metrics_count_commands_commits_and_journal_writes(watched: Cluster) -> None:
    watched.wait_until_level()  # a follower may still be starting
    leader = watched.wait_for_leader()
    before = stats(leader)
    with leader.connect() as client:
        for number in range(50):
            client.call("SET", f"figures {number}", number, "PX", 10**9)
    after = stats(leader)
    assert after["ironkv_commands_processed_total",] >= before["ironkv_commands_processed_total",] + 50
    assert after["ironkv_raft_commit_index",] >= before["ironkv_raft_commit_index",] + 50
    assert (
        after["ironkv_commit_duration_seconds_count",] >= before["ironkv_commit_duration_seconds_count",] + 50
    )
    assert (
        after["ironkv_journal_write_duration_seconds_count",]
        >= before["ironkv_journal_write_duration_seconds_count",] + 50
    )
    assert after["ironkv_commit_duration_seconds_sum",] > before["ironkv_commit_duration_seconds_sum",]
    assert after["ironkv_keys", "0"] >= after["ironkv_keys_expiring", "0"] >= 50
    assert after["ironkv_raft_role", "leader"] == 1
    followers = watched.followers(leader)
    for follower in followers:
        assert after["ironkv_peer_online", follower.id] == 1
        assert after["ironkv_follower_lag_entries", follower.id] >= 0
        seen = stats(follower)
        assert seen["ironkv_raft_role", "follower"] == 1
        assert seen["ironkv_raft_term",] == after["ironkv_raft_term",]


def test_histogram_buckets_are_constant_and_end_with_inf(watched: Cluster) -> None:
    """Prometheus compares each bucket with its own past, so all buckets must exist before the first count."""
    leader = watched.wait_for_leader()
    bounds: list[set[str]] = []
    for node in watched.nodes:
        seen = stats(node)
        mine = {name[1] for name in seen if name[0] == "ironkv_commit_duration_seconds_bucket"}
        bounds.append(mine)
        counts = [seen["ironkv_commit_duration_seconds_bucket", bound] for bound in sorted(mine, key=float)]
        assert counts == sorted(counts)
        assert counts[-1] == seen["ironkv_commit_duration_seconds_count",]
    assert bounds[0] == bounds[1] == bounds[2]
    assert "+Inf" in bounds[0]
    assert leader.process() is not None


def test_metrics_count_requests_refused_by_a_rate_limit(watched: Cluster) -> None:
    node = watched.wait_for_leader()
    before = stats(node)
    with node.connect() as client:
        client.call("CONFIG", "SET", "limits.rate_limit_user_commands", 5)
        refused = sum("LIMITED" in str(reply) for reply in client.pipeline([["PING"]] * 50))
        while True:  # a refilled token bucket lets this through, too
            if client.pipeline([["CONFIG", "SET", "limits.rate_limit_user_commands", "0"]]) == ["OK"]:
                break
            refused += 1
    after = stats(node)
    assert (
        after["ironkv_rate_limited_requests_total", "user"]
        - before["ironkv_rate_limited_requests_total", "user"]
        == refused
        >= 45
    )
    assert (
        after["ironkv_rate_limited_requests_total", "address"]
        == before["ironkv_rate_limited_requests_total", "address"]
    )
    assert after["ironkv_rate_limited_bytes_total",] > before["ironkv_rate_limited_bytes_total",]
    assert after["ironkv_rate_limit_per_second", "user", "commands"] == 0


def test_node_at_maxmemory_is_not_healthy(watched: Cluster) -> None:
    """Operators must learn of refused writes, and their cause, before clients complain."""
    node = watched.wait_for_leader()
    with node.connect() as client:
        client.call("CONFIG", "SET", "maxmemory", "1")
        try:
            wait_for(lambda: stats(node)["ironkv_writes_refused",] == 1, "it is told")
            reason = f"{node.id} refuses commands that add data: maxmemory is reached"
            wait_for(lambda: reason in get(node, "/health").json["reason"], "it is unhealthy")
            assert get(node, "/readyz").status == 200
            assert b"ironkv_writes_refused:maxmemory is reached" in client.call("INFO", "persistence")  # type: ignore[operator]
        finally:
            client.call("CONFIG", "SET", "maxmemory", "0")
    wait_for(lambda: get(node, "/health").status == 200, "well again")


def test_metrics_count_documents_that_failed_to_index(node: Node, client: Client) -> None:
    def documents() -> tuple[float, float]:
        client.call("FT.SEARCH", "prices", "*")  # waits for the index
        found = stats(node, TOKEN)
        return found["ironkv_search_documents",], found["ironkv_search_failed_documents",]

    client.call("FT.CREATE", "prices", "SCHEMA", "price", "NUMERIC")
    client.call("HSET", "item", "price", "cheap")
    assert documents() == (0, 1)
    client.call("HSET", "item", "price", 3)
    assert documents() == (1, 0)


def test_metrics_survive_any_name_of_a_missing_index(node: Node, client: Client) -> None:
    """The error begins with the name, where other errors have their code."""
    client.pipeline([["FT.INFO", b"\xff"], ["FT.INFO", "payroll"]])
    answer = get(node, "/metrics", TOKEN)
    assert answer.status == 200
    assert "payroll" not in answer.text


def test_no_label_holds_a_key_or_a_value(node: Node, client: Client) -> None:
    client.call("SET", "PAYROLL", "DE89370400440532013000")
    scripts = ["return redis.error_reply(KEYS[1])", "return {err = redis.call('GET', KEYS[1])}"]
    client.pipeline([*(["EVAL", script, 1, "PAYROLL"] for script in scripts), ["LLEN", "PAYROLL"]])
    found = stats(node)
    assert not [name for name in found if "PAYROLL" in str(name) or "DE89" in str(name)]
    assert found["ironkv_error_replies_total", "other"] >= 1
    assert found["ironkv_error_replies_total", "WRONGTYPE"] >= 1


def test_flood_of_scrapes_shares_few_pages(node: Node) -> None:
    """Each page costs the node's loop milliseconds, and shows the CPU time at which it was made."""

    def page(number: int) -> str:
        answer = get(node, "/metrics", Accept=f"application/openmetrics-text; version=1.0.{number}")
        assert answer.status == 200
        return answer.text

    with ThreadPoolExecutor(40) as strangers:
        pages = {*strangers.map(page, range(120))}
    assert len(pages) <= 12


def test_metrics_are_available_as_openmetrics(watched: Cluster) -> None:
    answer = get(watched.nodes[0], "/metrics", Accept="application/openmetrics-text; version=1.0.0")
    assert answer.headers["Content-Type"].startswith("application/openmetrics-text")
    assert list(parse_openmetrics(answer.text))


def test_status_lists_the_same_nodes_everywhere(watched: Cluster) -> None:
    leader = watched.wait_for_leader()
    for node in watched.nodes:
        status = get(node, "/status").json
        assert status["id"] == node.id
        assert status["raft"]["leader"] == leader.id
        assert {each["id"]: each["http_port"] for each in status["nodes"]} == {
            each.id: each.settings.http_port for each in watched.nodes
        }
        assert status["failing"] == {"ready": {}, "health": {}}


def test_a_cluster_that_serves_is_live_ready_and_healthy(watched: Cluster) -> None:
    for node in watched.nodes:
        assert get(node, "/livez")[:2] == (200, "ok")
        assert get(node, "/readyz")[:2] == (200, "ok")
        assert "[+]leader ok\n" in get(node, "/readyz?verbose").text
        assert get(node, "/health").json == {"health": "true", "reason": ""}


def test_load_balancers_find_the_leader(watched: Cluster) -> None:
    leader = watched.wait_for_leader()
    assert get(leader, "/leader")[:2] == (200, "ok")
    for follower in watched.followers(leader):
        answer = get(follower, "/leader")
        assert answer.status == 503
        assert f"[-]role failed: the leader is {leader.id}\n" in answer.text


def test_unknown_paths_and_methods_are_refused(watched: Cluster) -> None:
    node = watched.nodes[0]
    assert get(node, "/nothing").status == 404
    assert get(node, "/..%2f..%2fetc/passwd").status == 404
    connection = http.client.HTTPConnection("127.0.0.1", node.settings.http_port or 0, timeout=30)
    connection.request("POST", "/status", body=b"x" * 100)
    assert connection.getresponse().status == 405
    connection.close()


def test_hostile_requests_close_only_their_own_connection(watched: Cluster) -> None:
    node = watched.nodes[0]
    address = ("127.0.0.1", node.settings.http_port or 0)
    for hostile in (
        b"\0" * 1000,
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET /" + b"a" * 100_000 + b" HTTP/1.1\r\n\r\n",
        b"GET / HTTP/1.1\r\n" + b"x: y\r\n" * 50_000,
        b"*1\r\n$4\r\nPING\r\n",
    ):
        with socket.create_connection(address, timeout=30) as stranger:
            try:
                stranger.sendall(hostile)
                assert b"200 OK" not in stranger.recv(4096)
            except ConnectionError:
                pass
    assert get(node, "/livez").text == "ok"


@pytest.mark.slow
def test_without_a_majority_a_node_is_live_but_not_ready(tmp_path: Path) -> None:
    """A restart would not help, so the liveness probe must not cause one (etcd#14497)."""
    settings = {"http": {"enabled": True, "token": TOKEN}}
    with Cluster(parent=tmp_path, settings=settings) as cluster:
        node, *others = cluster.nodes
        for other in others:
            other.kill()
        refused = wait_for(
            lambda: answer if (answer := get(node, "/readyz")).status == 503 else None, "not ready any more"
        )
        assert "[-]leader failed: no leader is known" in refused.text
        assert get(node, "/livez")[:2] == (200, "ok")
        health = get(node, "/health", TOKEN)
        assert health.status == 503
        assert "node2 is down" in health.json["reason"]
        assert "ironkv recover" not in health.text, "advice names directories and commands"
        # All paths need the token, except the metrics and the probes /livez, /readyz and /leader.
        assert stats(node)["ironkv_health",] == 2
        for path in ("/status", "/health"):
            assert get(node, path).status == 401
            assert get(node, path, "another").status == 401
            assert get(node, path, TOKEN).status in (200, 503)
            assert TOKEN not in get(node, path, TOKEN).text


def test_node_stops_if_its_http_port_is_in_use(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with socket.create_server(("127.0.0.1", port)):
        cluster = Cluster(1, parent=tmp_path, settings={"http": {"enabled": True, "port": port}})
        try:
            node = cluster.nodes[0]
            node.start()
            wait_for(lambda: node.process() is None, "it gives up")
            where = f"127.0.0.1:{port} (http.port)"
            assert (
                f"cannot listen on {where}: address already in use by pid {os.getpid()} (" in node.log_tail()
            )
        finally:
            cluster.close()


def test_node_stops_if_its_http_server_cannot_be_imported(tmp_path: Path) -> None:
    (tmp_path / "aiohttp.py").write_text("raise ImportError('a broken installation')")
    environment = {"PYTHONPATH": str(tmp_path)}
    cluster = Cluster(1, parent=tmp_path, settings={"http": {"enabled": True}}, environment=environment)
    try:
        node = cluster.nodes[0]
        node.start()
        wait_for(lambda: node.process() is None, "it gives up")
        assert "the HTTP server cannot be loaded: ImportError('a broken installation')" in node.log_tail()
    finally:
        cluster.close()


SLOW_IMPORT = """
import sys, threading
print("the import has begun", file=sys.stderr, flush=True)
threading.main_thread().join()
threading.Event().wait(0.5)
print("the import has ended", file=sys.stderr, flush=True)
"""


def test_node_does_not_exit_in_the_middle_of_the_import_of_its_http_server(tmp_path: Path) -> None:
    """The exit frees the data of C libraries, so a thread that still uses them can crash the process."""
    (tmp_path / "aiohttp.py").write_text(SLOW_IMPORT)
    environment = {"PYTHONPATH": str(tmp_path)}
    cluster = Cluster(1, parent=tmp_path, settings={"http": {"enabled": True}}, environment=environment)
    try:
        node = cluster.nodes[0]
        node.start()
        wait_for(lambda: "the import has begun" in node.log_tail(), "it imports")
        node.stop()
        assert "the import has ended" in node.log_tail()
    finally:
        cluster.close()


def test_restarted_node_can_use_its_http_port_again(tmp_path: Path) -> None:
    with Cluster(1, parent=tmp_path, settings={"http": {"enabled": True}}) as cluster:
        node = cluster.nodes[0]
        node.stop()
        node.start()
        wait_for(node.facts, "it serves again")
        assert get(node, "/livez").text == "ok"
