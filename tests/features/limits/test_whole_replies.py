"""A request that meets a limit changes nothing: the client gets the whole reply, or an error and its data."""

import pytest

from ironkv.admin.client.connection import encode
from ironkv.features.limits.spared_replies import PATIENCE_S
from ironkv.features.memory import machine_memory
from ironkv.resp.exec_items import ExecItems
from ironkv.resp.spans import items_of
from ironkv.server.client import OUT_SLICE
from tests.server.long_reads import READ_LIMIT_S, at_each_lookup, grow, slow_down
from tests.support.virtual_cluster import Client
from tests.support.virtual_proxy import VirtualProxy

MB = 1 << 20
LIMIT = 3 * MB
JOB = b"j" * MB
JOBS = [b"%d" % number + JOB for number in range(5)]
HUGE = b"".join(JOBS)
PATHS = pytest.mark.parametrize("path", ["leader", "follower", "proxy"])


@pytest.fixture
def cluster(make_cluster):
    cluster = make_cluster(on_follower_write="forward").boot()
    cluster.elect("node1")
    return cluster


def connect(cluster, path):
    if path == "proxy":
        return VirtualProxy(cluster, maxmemory_clients=LIMIT).client()
    return cluster.nodes["node1" if path == "leader" else "node2"].client()


def limit(cluster, size=LIMIT):
    for node in cluster.nodes.values():
        assert node.client().ask(f"CONFIG SET maxmemory-clients {size}") == [b"OK"]
    cluster.advance(300)


def exchange(cluster, client, *requests):
    """Send requests from a client whose socket takes only so much at a time, and return the replies."""
    if isinstance(client, Client):
        client.transport.stuck = True
    client.send(*requests)
    replies = []
    for _ in range(100):
        cluster.advance(20)
        if isinstance(client, Client):
            assert not client.transport.aborted
            client.transport.drain()
        replies += client.take()
        if len(replies) == len(requests):
            break
    return replies


def run(cluster, client, *queued):
    return exchange(cluster, client, "MULTI", *queued, "EXEC")[-1]


def ask(cluster, *requests):
    return cluster.leader().client().ask(*requests)


# -- replies above `maxmemory-clients`

LIST = [b"RPUSH q " + job for job in JOBS]
STRING = [b"SET q " + HUGE]
LARGE_REPLIES = {
    "drained list": (LIST, "MULTI;LRANGE q 0 -1;DEL q;EXEC"),
    "with SELECT": (LIST, "MULTI;LRANGE q 0 -1;DEL q;SELECT 0;EXEC"),
    "with a command of the follower": (
        LIST,
        "MULTI;CLIENT SETNAME a;LRANGE q 0 -1;CLIENT GETNAME;DEL q;EXEC",
    ),
    "measured pop": (LIST, "LPOP q 14000"),
    "plain pop": (LIST, "LPOP q 5"),
    "pipeline": (LIST, ";".join(["LPOP q"] * 5)),
    "transaction of pops": (LIST, ";".join(["MULTI", *["RPOP q"] * 5, "EXEC"])),
    "blocking pop": (LIST, "BLMPOP 0 1 q LEFT COUNT 5"),
    "read behind a write": (LIST, "INCR n;LRANGE q 0 -1"),
    "set": ([b"SADD q " + job for job in JOBS], "SPOP q 5"),
    "sorted set": ([b"ZADD q 1 " + job for job in JOBS], "ZPOPMIN q 5"),
    "hash": ([b"HSET q f " + HUGE], "HGETDEL q FIELDS 1 f"),
    "stream": ([b"XADD q 1 f " + HUGE, "XGROUP CREATE q g 0"], "XREADGROUP GROUP g c NOACK STREAMS q >"),
    "GETDEL": (STRING, "GETDEL q"),
    "GETSET": (STRING, "GETSET q x"),
    "SET GET": (STRING, "SET q x GET"),
}


def strings_in(reply):
    return [each for item in reply for each in strings_in(item)] if isinstance(reply, list) else [reply]


@pytest.mark.sweep
@PATHS
@pytest.mark.parametrize(
    "name",
    [
        name if position < 3 else pytest.param(name, marks=pytest.mark.extended)
        for position, name in enumerate(LARGE_REPLIES)
    ],
)
def test_a_reply_above_the_limit_is_delivered(cluster, path, name):
    setup, requests = LARGE_REPLIES[name]
    ask(cluster, *setup)
    limit(cluster)
    replies = strings_in(exchange(cluster, connect(cluster, path), *requests.split(";")))
    jobs = sorted(each for each in replies if isinstance(each, bytes) and len(each) > MB)
    assert b"".join(jobs) == HUGE


@PATHS
def test_the_other_commands_of_a_large_transaction_take_effect(cluster, path):
    ask(cluster, *LIST, "SELECT 2", "SET k two")
    client = connect(cluster, path)
    reply = run(cluster, client, "CLIENT SETNAME a", "LRANGE q 0 -1", "SELECT 2", "CLIENT GETNAME")
    assert reply == [b"OK", JOBS, b"OK", b"a"]
    assert cluster.leader().client().ask("RAFT TRANSFER node3") == [b"OK"]
    assert exchange(cluster, client, "GET k", "CLIENT GETNAME") == [b"two", b"a"]


def test_the_items_of_a_reply_are_found_wherever_it_is_cut():
    items = b"$5\r\n-a\r\nb\r\n+PONG\r\n*2\r\n:1\r\n$0\r\n\r\n-ERR no\r\n"
    for cut in range(len(items) + 1):
        splitter = ExecItems()
        pieces = splitter.split(b"*4\r\n" + items[:cut]) + splitter.split(items[cut:])
        assert b"".join(wire for _, wire in pieces) == b"*4\r\n" + items
        assert [dict(pieces)[position] for position in (1, 3)] == items_of(b"*4\r\n" + items)[1::2]


def test_a_blocked_client_gets_an_element_above_the_limit(cluster):
    limit(cluster)
    worker = cluster.leader().client()
    worker.transport.stuck = True
    assert worker.ask("BLPOP q 0") == []
    producer = cluster.leader().client()
    producer.ask("CLIENT NO-EVICT on")
    producer.ask(b"RPUSH q " + HUGE)
    assert exchange(cluster, worker, "PING")[0] == [b"q", HUGE]


@pytest.mark.extended
@pytest.mark.parametrize(
    ("is_default", "free", "request_", "is_kept"),
    [
        (True, LIMIT, "LPOP q 5", True),
        (True, LIMIT, "LRANGE q 0 -1", False),
        (True, LIMIT - 1, "LPOP q 5", False),
        (False, 100 * LIMIT, "LPOP q 5", False),
    ],
)
def test_a_client_that_stops_reading(cluster, monkeypatch, is_default, free, request_, is_kept):
    ask(cluster, *LIST)
    monkeypatch.setattr("ironkv.features.limits.client_memory.default_maxmemory_clients", lambda: LIMIT)
    monkeypatch.setattr(machine_memory, "free_for_lua", lambda: free)
    limit(cluster)
    limit(cluster, 0 if is_default else LIMIT)
    client = cluster.leader().client()
    client.transport.stuck = True
    client.ask(request_)
    cluster.advance(900 * PATIENCE_S)
    assert not client.transport.aborted
    cluster.advance(200 * PATIENCE_S)
    assert client.transport.aborted is not is_kept


def test_a_node_without_free_memory_spares_one_client(cluster, monkeypatch):
    ask(cluster, *STRING)
    limit(cluster)
    monkeypatch.setattr(machine_memory, "free_for_query", lambda: -1)
    clients = [cluster.leader().client() for _ in range(3)]
    for client in clients:
        client.transport.stuck = True
        client.ask("GETEX q EX 100")
    cluster.advance(300)
    assert sum(not client.transport.aborted for client in clients) == 1


@pytest.mark.extended
def test_a_pipeline_above_the_default_limit_is_answered(cluster, monkeypatch):
    ask(cluster, *LIST)
    monkeypatch.setattr("ironkv.features.limits.client_memory.default_maxmemory_clients", lambda: LIMIT)
    monkeypatch.setattr(machine_memory, "free_for_lua", lambda: 100 * LIMIT)
    limit(cluster)
    limit(cluster, 0)
    client = cluster.leader().client()
    client.transport.stuck = True
    client.send("LPOP q 2")
    cluster.settle()
    assert client.transport.buffered > OUT_SLICE
    for _ in range(50):
        client.raw(encode(["RPUSH", "other", bytes(100_000)]))
    cluster.advance(500)
    assert not client.transport.aborted
    client.transport.stuck = False
    client.transport.drain()
    cluster.advance(500)
    assert client.take() == [JOBS[:2], *range(1, 51)]


@pytest.mark.parametrize("path", ["leader", "follower"])
def test_a_queue_above_the_limit_fails_with_an_error(cluster, path):
    limit(cluster)
    client = connect(cluster, path)
    client.ask("MULTI")
    for job in JOBS:
        assert client.ask(b"RPUSH q " + job) == [b"QUEUED"]
    (error,) = client.ask("EXEC")
    assert error.startswith("-EXECABORT")
    assert "maxmemory-clients" in error
    assert client.ask("EXISTS q") == [0]


# -- a command of a transaction meets a limit


def assert_refused(cluster, reply, named):
    assert isinstance(reply, str), reply
    assert reply.startswith("-EXECABORT")
    assert named in reply
    assert exchange(cluster, cluster.leader().client(), "EXISTS q") == [1]


@PATHS
@pytest.mark.parametrize("meets", ["time", "memory"])
@pytest.mark.parametrize(
    "queued", ["LRANGE q 0 -1;DEL q", "RENAME q taken;LRANGE taken 0 -1;DEL taken"], ids=["direct", "renamed"]
)
def test_an_aborted_read_takes_the_writes_with_it(cluster, monkeypatch, path, meets, queued):
    leader = cluster.leader()
    ask(cluster, "RPUSH q" + " x" * 5_000)
    key = b"taken" if "taken" in queued else b"q"
    with monkeypatch.context() as patch:
        patch.setattr("ironkv.server.budget.SLICE_NS", 0)
        patch.setattr("ironkv.features.transactions.parts.LONG_READ_WORDS", 2)
        if meets == "time":
            slow_down(patch, leader, key, READ_LIMIT_S)
        else:
            at_each_lookup(patch, leader, key, lambda frame: grow(leader, frame, [0, MB], free=-1))
        reply = run(cluster, connect(cluster, path), *queued.split(";"))
    assert_refused(cluster, reply, "limits.max_read_work_ms" if meets == "time" else "free memory")


def test_the_short_reads_of_a_logged_transaction_are_never_aborted(cluster, monkeypatch):
    ask(cluster, "RPUSH q a b", "SET k v")
    slow_down(monkeypatch, cluster.leader(), b"q", 2 * READ_LIMIT_S)
    other = cluster.leader().client().send("INCR n", "LLEN q")  # it uses up the time of the entry
    assert run(cluster, cluster.leader().client(), "LRANGE q 0 -1", "GET k", "DEL q") == [
        [b"a", b"b"],
        b"v",
        1,
    ]
    assert other.take()[1].startswith("-ERR read aborted")


@pytest.mark.parametrize(
    ("queued", "has_dry_run"),
    [
        ("LRANGE q 0 99;LTRIM q 100 -1", False),
        ("HSET job status started;HGETALL job;LLEN q;EXPIRE job 10", False),
        ("LRANGE q 0 -1;DEL q", True),
        ("DUMP job;DEL job", True),
    ],
)
def test_only_long_reads_need_a_dry_run(cluster, monkeypatch, queued, has_dry_run):
    ask(cluster, "RPUSH q" + " x" * 5_000, "HSET job a b")
    dry_runs = []
    monkeypatch.setattr(cluster.leader().server.admission, "note_dry_run", dry_runs.append)
    ask(cluster, "CONFIG RESETSTAT")
    assert isinstance(run(cluster, cluster.leader().client(), *queued.split(";")), list)
    assert bool(dry_runs) is has_dry_run
    assert f"cmdstat_{queued.split()[0].lower()}:calls=1," in ask(cluster, "INFO commandstats")[0].decode()


@PATHS
def test_a_range_above_the_limit_does_not_lose_its_key(cluster, path):
    ask(cluster, *STRING)
    limit(cluster)
    reply = run(cluster, connect(cluster, path), "GETRANGE q 1 -1", "DEL q")
    if path == "leader":
        assert reply == [HUGE[1:], 1]
    else:
        assert_refused(cluster, reply, "maxmemory-clients")


@PATHS
def test_reads_that_add_up_take_the_writes_with_them(cluster, path):
    ask(cluster, b"SET q " + JOB)
    limit(cluster)
    reply = run(cluster, connect(cluster, path), *["GETRANGE q 1 -1"] * 12, "DEL q")
    assert_refused(cluster, reply, "maxmemory-clients")


@PATHS
def test_a_write_above_a_limit_takes_the_other_writes_with_it(cluster, path):
    ask(cluster, "SET q job", "CONFIG SET limits.max_json_document_bytes 100")
    client = connect(cluster, path)
    document = "[" + "1," * 100 + "1]"
    reply = run(cluster, client, "GET q", "DEL q", f"JSON.SET doc $ {document}")
    assert_refused(cluster, reply, "limits.max_json_document_bytes")
    script = "redis.call('DEL','q');return(redis.pcall('JSON.SET','doc','$',ARGV[1]))"
    assert "limits.max_json_document_bytes" in exchange(cluster, client, f"EVAL {script} 0 {document}")[0]
    assert ask(cluster, "EXISTS q") == [1]


def test_a_write_with_too_many_arguments_takes_the_other_writes_with_it(cluster):
    ask(cluster, "SET q job", "CONFIG SET limits.max_write_work_ms 1")
    reply = run(cluster, cluster.leader().client(), "DEL q", "ZADD copy" + " 1 x" * 1_000, "EVAL return(1) 0")
    assert_refused(cluster, reply, "limits.max_write_work_ms")


@PATHS
def test_a_costly_json_path_takes_the_writes_with_it(cluster, monkeypatch, path):
    ask(cluster, "JSON.SET q $ [[1,2],[3,4]]")
    monkeypatch.setattr("ironkv.modules.json.state.effort.WORK_FLOOR_NS", 0)
    monkeypatch.setattr("ironkv.modules.json.state.effort.WORK_PER_BYTE_NS", 0)
    client = connect(cluster, path)
    assert_refused(cluster, run(cluster, client, "JSON.GET q $..*", "DEL q"), "too much work")
    script = "redis.pcall('JSON.GET','q','$..*');return(redis.call('DEL','q'))"
    assert "too much work" in exchange(cluster, client, f"EVAL {script} 0")[0]
    assert ask(cluster, "EXISTS q") == [1]


@pytest.mark.sweep
@pytest.mark.extended
@pytest.mark.parametrize(
    ("call", "named"),
    [
        ("cjson.decode,('1'):rep(2^25+1)", "32 MB"),
        ("string.upper,('x'):rep(2^25+1)", "32 MB"),
        ("table.concat,{1,2,3},('x'):rep(2^24+1)", "32 MB"),
        ("string.match,'x',('x'):rep(2^23+1)", "8 MB"),
        ("string.gsub,'x','x',('x'):rep(2^23+1)", "8 MB"),
        ("loadstring,('x'):rep(2^22+1)", "4 MB"),
        ("redis.call,'JSON.GET','doc','$.'..('x'):rep(2^16)", "65536 bytes"),
        ("redis.call,'JSON.DEL','doc','$.'..('x'):rep(2^16)", "65536 bytes"),
    ],
)
def test_a_script_that_meets_a_limit_after_a_pop_changes_nothing(cluster, call, named):
    ask(cluster, "RPUSH q job", "JSON.SET doc $ 1")
    script = f"EVAL redis.call('LPOP','q');return(pcall({call})) 0"
    assert named in exchange(cluster, cluster.leader().client(), script)[0]
    assert ask(cluster, "LLEN q") == [1]
