"""SORT and GEORADIUS without STORE: answered like reads, under their own names, and never from stale data."""

from functools import partial

import pytest

from tests.support.virtual_proxy import VirtualProxy

WAYS = ["direct", "follower", "proxy"]
READS = {
    "SORT l": [b"1", b"2", b"3"],
    "sort l DESC LIMIT 0 1 GET w*": [b"three"],
    "SORT l BY STORE GET STORE LIMIT 0 1": [None],
    "SORT missing": [],
    "GEORADIUS g 13.4 52.5 5 km": [b"STORE"],
    "GEORADIUSBYMEMBER g STORE 5 km ASC": [b"STORE"],
}
STORES = ["SORT l {} to", "GEORADIUS g 13.4 52.5 5 km {} to", "GEORADIUSBYMEMBER g STORE 5 km {}DIST to"]


@pytest.fixture(params=["lease", "read_index"])
def make_cluster(make_cluster, request):
    return partial(make_cluster, reads=request.param)


def connect(make_cluster, way):
    cluster = make_cluster(on_follower_write="forward").boot()
    cluster.elect("node1")
    if way == "proxy":
        client = VirtualProxy(cluster).client()
    else:
        client = cluster.nodes["node1" if way == "direct" else "node2"].client()
    assert client.ask("RPUSH l 3 1 2", "SET w3 three", "GEOADD g 13.4 52.5 STORE") == [3, b"OK", 1]
    return cluster, client


def calls(node, name):
    return node.client().ask("INFO commandstats")[0].count(b"cmdstat_%b:" % name)


@pytest.mark.parametrize("way", WAYS)
def test_nothing_is_logged(make_cluster, way):
    cluster, client = connect(make_cluster, way)
    machine = cluster.leader().state_machine
    before = machine.applied
    for line, reply in READS.items():
        assert client.ask(line) == [reply]
        assert client.ask(*[line] * 5) == [reply] * 5
    for line in "SORT w3", "SORT l STORE", "GEORADIUS g 500 0 1 km", "GEORADIUSBYMEMBER g nobody 1 km":
        assert client.ask(line)[0].startswith(("-ERR", "-WRONGTYPE")), line
    assert machine.applied == before
    assert (calls(cluster.leader(), b"sort"), calls(cluster.leader(), b"sort_ro")) == (1, 0)


@pytest.mark.sweep
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("line", STORES)
def test_a_destination_is_written_on_every_node(make_cluster, way, line):
    cluster, client = connect(make_cluster, way)
    assert client.ask(line.format("store"))[0] > 0
    cluster.advance(200)
    for node in cluster.nodes.values():
        assert node.client().ask("READONLY", "EXISTS to")[1] == 1


@pytest.mark.parametrize("way", WAYS)
def test_pipelines_transactions_and_scripts_keep_their_order(make_cluster, way):
    _, client = connect(make_cluster, way)
    pipeline = ["RPUSH p 2", "SORT p", "RPUSH p 1", "SORT p", "DEL p", "SORT p"]
    expected = [1, [b"2"], 2, [b"1", b"2"], 1, []]
    assert client.ask(*pipeline) == expected
    assert client.ask("MULTI", *pipeline, "EXEC")[-1] == expected
    script = "redis.call('RPUSH','p',2,1)return(redis.call('SORT','p'))"
    assert client.ask(f"EVAL {script} 0") == [[b"1", b"2"]]


@pytest.mark.parametrize("way", WAYS)
def test_a_key_that_a_pattern_names_expires(make_cluster, way):
    cluster, client = connect(make_cluster, way)
    assert client.ask("PEXPIRE w3 5") == [1]
    cluster.advance(6)
    client.send("SORT l DESC LIMIT 0 1 GET w*", "INCR n")
    cluster.advance(200)
    assert client.take() == [[None], 1]


@pytest.mark.parametrize("way", WAYS)
def test_acl_rules_name_the_command_that_was_sent(make_cluster, way):
    cluster, client = connect(make_cluster, way)
    admin = cluster.leader().client()
    admin.send("ACL SETUSER sorter on >pw ~l +sort", "ACL SETUSER reader on >pw ~* +@read")
    cluster.advance(500)
    assert client.ask("AUTH sorter pw", "SORT l") == [b"OK", READS["SORT l"]]
    assert "denied due to insufficient ACL" in client.ask("SORT l GET w*")[0]
    assert client.ask("SORT g")[0].startswith("-NOPERM")
    assert client.ask("AUTH reader pw", "SORT_RO l") == [b"OK", READS["SORT l"]]
    assert "'sort' command" in client.ask("SORT l")[0]


@pytest.mark.parametrize("way", WAYS)
def test_a_deposed_leader_does_not_answer_from_its_old_data(make_cluster, way):
    cluster, client = connect(make_cluster, way)
    old = cluster.leader()
    cluster.cut |= {("node2", "node1"), ("node3", "node1")}  # its heartbeats arrive, but get no answer
    while old.driver.readable_until > cluster.now:
        cluster.advance(5)
    assert old.driver.leading
    assert client.send("SORT l").take() == []
    cluster.advance(3_000)
    cluster.heal()
    cluster.advance(1_000)
    assert client.take() == [READS["SORT l"]]


@pytest.mark.sweep
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("has_arrived", [False, True])
def test_a_pipeline_that_a_failover_interrupts_runs_once(make_cluster, way, has_arrived):
    cluster, client = connect(make_cluster, way)
    cluster.automatic_disk = False
    if not has_arrived:
        cluster.cut |= {("node1", "node2"), ("node1", "node3")}
    client.send("SORT l LIMIT 0 1", "RPUSH l 0", "SORT l LIMIT 0 1", "RPUSH l -1", "SORT l LIMIT 0 1")
    cluster.advance(5)
    cluster.isolate("node1")
    cluster.automatic_disk = True
    cluster.advance(2_000)
    cluster.heal(lose=True)
    cluster.advance(2_000)
    assert client.take() == [[b"1"], 4, [b"0"], 5, [b"-1"]]


def test_the_flags_of_a_write_still_count(make_cluster):
    cluster, client = connect(make_cluster, "direct")
    client.send("CONFIG SET maxmemory 1")
    cluster.advance(1_000)
    assert client.take() == [b"OK"]
    assert client.ask("SORT l")[0].startswith("-OOM")
    assert client.ask("SORT_RO l") == [READS["SORT l"]]


def test_a_migration_rejects_it_like_any_write(make_cluster):
    client = make_cluster().boot().elect().client()
    assert client.ask("IRONKV FOLLOW redis 6379") == [b"OK"]
    assert client.ask("SORT l")[0].startswith("-READONLY")
