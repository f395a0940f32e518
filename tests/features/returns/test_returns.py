"""The element of a blocking pop goes back if it provably has not reached its client, and only then."""

import pytest

from ironkv.proxy.cluster.returns import ProxyReturns
from ironkv.request_rules.pop_delivery import PROBES_MAX, READER_MAX_S
from ironkv.state.tables import sessions
from ironkv.state.tables.sessions import KEPT_MS
from tests.features.returns.workers import Site, Worker

pytestmark = pytest.mark.extended

JOBS = [b"a", b"b", b"c"]
ONE_WAY = pytest.mark.parametrize("site", ["proxy"], indirect=True)
"""For the cases that the leader decides, whoever asks for the return."""


@pytest.fixture
def site(site):
    assert site.ask("RPUSH jobs a b c", "ZADD due 1.5 a inf b -0.1 c") == [3, 3]
    return site


def logged_pops(site: Site) -> int:
    return site.cluster.leader().keyspace.tables.popped_keys.count


# -- what returns


@pytest.mark.sweep
@pytest.mark.parametrize(
    "request_",
    [
        "BLPOP none jobs 0",
        "BRPOP jobs 0",
        "BLMPOP 0 1 jobs LEFT COUNT 2",
        "BLMPOP 0 1 jobs RIGHT COUNT 9",
        "BZPOPMIN due 0",
        "BZPOPMAX due 0",
        "BZMPOP 0 1 due MAX COUNT 2",
    ],
)
@pytest.mark.parametrize("proto", [2, 3])
@ONE_WAY
def test_elements_return_to_their_places(site, request_, proto):
    before = site.ask("ZRANGE due 0 -1 WITHSCORES")
    worker = site.worker(f"HELLO {proto}")
    with site.commits_held():
        worker.send(request_).close()
    assert site.jobs() == JOBS
    assert site.ask("ZRANGE due 0 -1 WITHSCORES") == before
    assert logged_pops(site) == 1


@pytest.mark.parametrize("end", ["close", "reset"])
def test_job_goes_to_the_next_worker(site, end):
    first = site.worker("SELECT 4").send("BLPOP mail 0")
    second = site.worker("SELECT 4").send("BLPOP mail 0")
    with site.commits_held():
        site.ask("SELECT 4", "RPUSH mail hello")
        getattr(first, end)()
    site.cluster.advance(500)
    assert second.take() == [[b"mail", b"hello"]]
    assert logged_pops(site) == 2


def test_close_that_is_not_read_yet_counts(site):
    worker = site.worker()
    with site.commits_held():
        worker.send("BLPOP jobs 0")
        worker.theirs.pause_reading()
        worker.close()
    assert site.jobs() == JOBS


def test_killed_client_returns_its_job(site):
    worker = site.worker()
    kill = worker.theirs.protocol.evict if site.way == "proxy" else worker.theirs.protocol.kill
    with site.commits_held():
        worker.send("BLPOP jobs 0")
        kill()
    assert site.jobs() == JOBS
    assert logged_pops(site) == 1


@ONE_WAY
def test_emptied_key_gets_its_ttl_back(site):
    (deadline,) = site.ask("EXPIRE jobs 100", "PEXPIRETIME jobs")[1:]
    site.pop_in_flight("BLPOP jobs 0", "LPOP jobs 2")
    assert site.jobs() == [b"a"]
    assert site.ask("PEXPIRETIME jobs") == [deadline]


@ONE_WAY
def test_key_that_was_filled_again_keeps_its_own_ttl(site):
    site.ask("EXPIRE jobs 100")
    site.pop_in_flight("BLMPOP 0 1 jobs LEFT COUNT 3", "RPUSH jobs d")
    assert site.jobs() == [*JOBS, b"d"]
    assert site.ask("TTL jobs") == [-1]


@ONE_WAY
def test_member_that_was_added_again_keeps_its_new_score(site):
    site.pop_in_flight("BZMPOP 0 1 due MIN COUNT 2", "ZADD due 7 a")
    site.cluster.advance(500)
    assert site.ask("ZRANGE due 0 -1 WITHSCORES") == [[b"c", b"-0.1", b"a", b"7", b"b", b"inf"]]


@pytest.mark.sweep
@pytest.mark.parametrize(
    "obstacle", ["CONFIG SET maxmemory 1", "ACL SETUSER worker -@all", "ACL DELUSER worker"]
)
def test_no_limit_and_no_permission_stops_a_return(site, obstacle):
    site.ask("ACL SETUSER worker on >secret ~* +blpop +incr")
    worker = site.worker("AUTH worker secret")
    with site.commits_held():
        worker.send("BLPOP jobs 0").close()
        site.ask(obstacle)
    assert site.jobs() == JOBS
    assert logged_pops(site) == 1


# -- what does not return


@pytest.mark.sweep
@pytest.mark.parametrize(
    "change",
    [
        ["DEL jobs"],
        ["UNLINK other jobs"],
        ["EVAL redis.call('DEL','other','jobs') 0"],
        ["DELEX jobs"],
        ["FLUSHDB"],
        ["SWAPDB 0 1"],
        ["SET jobs x", "GETDEL jobs"],
        ["RPUSH other x", "RENAME other jobs", "LPOP jobs"],
        ["RPUSH other 1", "SORT other STORE jobs", "LPOP jobs"],
        ["RPUSH jobs x", "LTRIM jobs 1 0"],
        ["RPUSH jobs x", "RENAME jobs other"],
        ["RPUSH jobs x", "PEXPIREAT jobs 1"],
    ],
    ids=" ".join,
)
@pytest.mark.parametrize("count", [1, 3], ids=["left", "emptied"])
@ONE_WAY
def test_nothing_returns_to_a_key_that_was_deleted_or_replaced(site, change, count):
    worker = site.worker()
    with site.commits_held():
        worker.send(f"BLMPOP 0 1 jobs LEFT COUNT {count}")
        worker.end.is_cut = True  # the probe gets no answer until the key has changed
        worker.half_close()
    site.ask(*change)
    site.ask("RPUSH jobs new")
    worker.end.is_open = worker.end.is_cut = False
    assert site.jobs() == [b"new"]


@pytest.mark.parametrize("count", [1, 3], ids=["left", "emptied"])
@pytest.mark.parametrize("wait_ms", [150, 3_000], ids=["in memory", "purged"])
@ONE_WAY
def test_nothing_returns_to_a_key_that_has_expired(site, count, wait_ms):
    worker = site.worker()
    site.ask("PEXPIRE jobs 100")
    with site.commits_held():
        worker.send(f"BLMPOP 0 1 jobs LEFT COUNT {count}")
        worker.end.is_cut = True
        worker.half_close()
    site.cluster.advance(wait_ms)
    worker.end.is_open = worker.end.is_cut = False
    site.cluster.advance(600)
    assert site.jobs() == []
    assert logged_pops(site) == 1


def test_pop_after_a_deletion_in_the_same_entry_returns(site):
    worker = site.worker().send("BLPOP tokens 0")
    with site.commits_held():
        site.ask("DEL tokens", "RPUSH tokens t")
        worker.close()
    assert site.jobs("tokens") == [b"t"]


def test_client_that_half_closes_gets_its_element(site):
    worker = site.worker()
    with site.commits_held():
        worker.send("BLPOP jobs 0").half_close()
    assert worker.received == b"*"
    site.cluster.advance(200)
    assert worker.take() == [[b"jobs", b"a"]]
    assert not worker.end.is_open
    assert site.jobs() == [b"b", b"c"]


@pytest.mark.parametrize("library", ["", "jedis", "redis-py"])
def test_reset_after_the_reply_proves_nothing_if_a_relay_may_be_in_between(site, library):
    worker = site.worker(*[f"CLIENT SETINFO lib-name {library}"] * bool(library))
    for job in b"a", b"b":
        worker.send("BLPOP jobs 0")
        site.cluster.advance(100)
        assert worker.take() == [[b"jobs", job]]
    worker.reset()
    assert site.jobs() == [b"c"]


def busy_worker(site: Site, library: str = "redis-py") -> Worker:
    """Return a worker that has asked for a job, and does not read its socket."""
    worker = site.worker(f"CLIENT SETINFO lib-name {library}")
    worker.end.pause_reading()
    worker.send("BLPOP jobs 0")
    site.worker().send("INCR other")  # it must not get the lane of the pop
    return worker


def read_on(site: Site, worker: Worker) -> list:
    worker.end.resume_reading()
    site.cluster.advance(100)
    return worker.take()


@pytest.mark.parametrize("library", ["redis-py", "redis-py(celery)"])
@pytest.mark.parametrize("end", ["close", "reset"])
def test_job_returns_if_redis_py_on_this_machine_leaves_without_reading(site, library, end):
    getattr(busy_worker(site, library), end)()
    assert site.jobs() == JOBS


@pytest.mark.parametrize("end", ["close", "reset"])
def test_job_returns_if_redis_py_leaves_between_its_probe_and_the_rest(site, end):
    worker = busy_worker(site)
    worker.end.resume_reading()
    site.cluster.settle()
    assert worker.received == b"*"
    getattr(worker, end)()
    assert site.jobs() == JOBS


def test_job_returns_if_the_socket_of_a_killed_redis_py_closes_late(site):
    worker = busy_worker(site)
    site.cluster.advance(50)
    worker.end.resume_reading()
    site.cluster.settle()
    worker.end.pause_reading()  # it is killed after it has read its probe
    site.cluster.advance(50)
    worker.reset()
    assert site.jobs() == JOBS


def test_redis_py_that_reads_each_probe_late_gets_the_rest_after_the_last_one(site):
    worker = busy_worker(site)
    for _ in range(PROBES_MAX):
        assert worker.theirs.get_write_buffer_size() == 1
        worker.end.resume_reading()
        site.cluster.settle()
        worker.end.pause_reading()
        site.cluster.advance(50)
    assert worker.theirs.get_write_buffer_size() == len(b"*2\r\n$4\r\njobs\r\n$1\r\na\r\n") - PROBES_MAX
    assert read_on(site, worker) == [[b"jobs", b"a"]]


@pytest.mark.parametrize("half_closes", [False, True])
def test_redis_py_that_reads_late_gets_its_job_and_keeps_it(site, half_closes):
    worker = busy_worker(site)
    if half_closes:
        worker.half_close()
    assert read_on(site, worker) == [[b"jobs", b"a"]]
    worker.reset()
    assert site.jobs() == JOBS[1:]


@pytest.mark.parametrize("end", ["close", "half_close"])
def test_connection_ends_if_its_eof_arrives_while_a_job_is_held_back(site, end):
    worker = busy_worker(site)
    site.cluster.advance(50)
    worker.end.resume_reading()
    getattr(worker, end)()
    site.cluster.advance(500)
    assert not worker.theirs.is_open


def test_next_reply_stays_behind_a_job_that_is_held_back(site):
    worker = busy_worker(site).send("ECHO next")
    assert read_on(site, worker) == [[b"jobs", b"a"], b"next"]


def test_message_stays_behind_a_job_that_is_held_back(site):
    worker = site.worker("HELLO 3", "CLIENT SETINFO lib-name redis-py", "SUBSCRIBE news")
    worker.end.pause_reading()
    worker.send("BLPOP jobs 0")
    site.cluster.advance(100)
    site.ask("PUBLISH news hello")
    site.cluster.advance(100)
    assert read_on(site, worker) == [[b"jobs", b"a"], [b"message", b"news", b"hello"]]


@pytest.mark.parametrize("reason", ["another library", "too long", "planned close"])
def test_whole_job_is_sent_to_a_worker_that_does_not_read(site, reason):
    worker = busy_worker(site, "jedis" if reason == "another library" else "redis-py")
    if reason == "too long":
        site.cluster.advance(1200 * READER_MAX_S)
    elif reason == "planned close":
        worker.theirs.protocol.close()
    assert worker.theirs.get_write_buffer_size() == len(b"*2\r\n$4\r\njobs\r\n$1\r\na\r\n")
    worker.reset()
    assert site.jobs() == JOBS[1:]


@pytest.mark.sweep
@pytest.mark.parametrize(
    "requests",
    [
        ["LPOP jobs"],
        ["BLPOP jobs 0", "PING"],
        ["MULTI", "BLPOP jobs 0", "EXEC"],
        ["EVAL redis.call('BLPOP','jobs',0) 0"],
        ["CLIENT REPLY SKIP", "BLPOP jobs 0"],
        ["BLMOVE jobs taken LEFT LEFT 0"],
    ],
    ids=" ".join,
)
def test_other_requests_are_not_undone(site, requests):
    worker = site.worker()
    with site.commits_held():
        worker.send(*requests).close()
    assert site.jobs() == [b"b", b"c"]


def test_nothing_returns_below_its_feature_level(site):
    for node in site.cluster.nodes.values():
        node.keyspace.feature_level = 7
        node.settings.change({"cluster.hold_feature_level": True})
    site.cluster.advance(200)
    site.pop_in_flight("BLPOP jobs 0")
    assert site.jobs() == [b"b", b"c"]
    assert not site.cluster.leader().keyspace.tables.to_fields().get(b"popped keys")


# -- failovers


def test_return_happens_once_although_its_answer_is_lost(site):
    worker = site.worker()
    with site.commits_held():
        worker.send("BLPOP jobs 0").close()
    cluster = site.cluster
    with site.commits_held():
        cluster.advance(20)  # the return is in the log
        site.proxy.mute("node2")
        cluster.cut |= {("node1", "node2"), ("node3", "node2")}
    cluster.isolate("node2")
    cluster.advance(2_000)
    cluster.heal(lose=True)
    cluster.advance(1_000)
    assert cluster.leader().id != "node2"
    assert site.jobs() == JOBS
    assert [*cluster.leader().keyspace.tables.popped_keys.returned] == [1]


@ONE_WAY
def test_repeated_request_returns_no_second_copy(site, monkeypatch):
    put_back = ProxyReturns.put_back

    def ask_twice(returns, group, user):
        returns._errands.append(([*group.request(b"SESSION-RETURN"), user], None))
        put_back(returns, group, user)

    monkeypatch.setattr(ProxyReturns, "put_back", ask_twice)
    site.pop_in_flight("BLPOP jobs 0")
    assert site.jobs() == JOBS


@pytest.mark.sweep
@pytest.mark.parametrize("kept_ms", [KEPT_MS, 2_000], ids=["reply is kept", "reply has expired"])
def test_job_returns_after_an_outage(site, monkeypatch, kept_ms):
    monkeypatch.setattr(sessions, "KEPT_MS", kept_ms)
    cluster = site.cluster
    worker = site.worker()
    with site.commits_held():
        worker.send("BLPOP jobs 0")
        for name in cluster.names:
            cluster.isolate(name)
    cluster.advance(1_000)
    worker.close()
    cluster.advance(4_000)
    assert worker.theirs.protocol.closing
    cluster.heal(lose=True)
    cluster.advance(3_000)
    assert site.jobs() == JOBS
    assert logged_pops(site) == 1


@pytest.mark.parametrize("leaves", [True, False])
def test_job_returns_after_the_former_leader_has_replied_unknown(make_cluster, leaves):
    site = Site(make_cluster(on_follower_write="readonly").boot(), "leader")
    cluster = site.cluster
    site.ask("RPUSH jobs a")
    worker = site.worker()
    with site.commits_held():
        worker.send("GET other", "BLPOP jobs 0")
        for name in cluster.names:
            cluster.isolate(name)
    if leaves:
        worker.close()
    cluster.advance(12_000)
    assert leaves or worker.take()[-1].startswith("-UNKNOWN")
    cluster.heal(lose=True)
    cluster.advance(3_000)
    assert site.jobs() == [b"a"]
    assert logged_pops(site) == 1


def test_settled_pops_leave_nothing_behind(site):
    for _ in range(3):
        site.pop_in_flight("BLPOP jobs 0")
        assert site.jobs() == JOBS
    site.cluster.advance(1_500)
    assert not site.proxy.proxy.shards.first.session.has_open_groups
    assert not any(node.features.pending_returns for node in site.cluster.nodes.values())
    assert len(site.cluster.leader().keyspace.tables.sessions.plain()[1]) <= 1
