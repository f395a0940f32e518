"""The table of queues on virtual nodes: ages, states, failovers, shards, and keys that are no queues."""

import random

import pytest

from ironkv.modules.queues.node import watch
from ironkv.modules.queues.state import search
from ironkv.modules.queues.state.tracking import track
from ironkv.modules.queues.state.view import Place, View
from ironkv.replication.peers import channel, wire
from ironkv.state.slots import slot_of
from tests.modules.queues.watching import MINUTE, SECOND, declare_celery, fields, table, warnings
from tests.modules.shards.node.conftest import first, second, shards
from tests.support.queue_watch import client as client
from tests.support.queue_watch import single as single

__all__ = ["first", "second", "shards"]


def test_a_queue_without_workers_is_stuck_after_five_minutes_until_a_job_is_taken(single, client):
    node = single.leader()
    declare_celery(client)
    single.advance(25 * SECOND)
    assert table(node)["celery"]["waiting"] == 0
    for number in range(5):
        assert not warnings(node)
        client.ask(f"LPUSH celery job{number}")
        single.advance(MINUTE)
    single.advance(15 * SECOND)
    row = table(node)["celery"]
    assert (row["state"], row["waiting"], row["running"], row["idle"]) == ("stuck", 5, None, 0)
    ((subject, text),) = warnings(node)
    assert subject == "stuck queue"
    assert text.startswith("the queue celery has 5 jobs, and no worker has taken one for 5 min.")
    client.ask("LREM celery 1 job0")  # as the console does
    single.advance(6 * SECOND)
    assert warnings(node)
    client.ask("RPOP celery", "LPUSH celery another", "ZADD unacked_index 1 tag")
    client.call(b"HSET", b"unacked", b"tag", b'[{"body": ""}, "", "celery"]')
    single.advance(6 * SECOND)
    assert not warnings(node)


def test_sampling_adds_nothing_to_the_log_or_the_statistics(single, client):
    node = single.leader()
    declare_celery(client)
    client.ask("LPUSH celery a b c")
    single.advance(SECOND)
    counters = node.keyspace.counters
    before = node.group.machine.applied, counters.hits, counters.misses
    single.advance(30 * SECOND)
    assert table(node)["celery"]["waiting"] == 3
    assert (node.group.machine.applied, counters.hits, counters.misses) == before
    assert "queue_table" not in fields(node, "everything")


@pytest.mark.slow
def test_queues_that_move_pause_or_have_a_busy_worker_are_not_stuck(single, client):
    node = single.leader()
    for name in ("long", "urgent"):
        declare_celery(client, name)
    client.ask("LPUSH long " + " ".join(f"job{number}" for number in range(500)), "LPUSH urgent starved")
    for name in ("paused", "busy", "killed", "delayed"):
        client.ask(f"HSET bull:{name}:meta version bullmq:6.0.0")
    client.ask("HSET bull:paused:meta paused 1", "LPUSH bull:paused:wait 1")
    client.ask(f"ZADD bull:delayed:delayed {(node.group.leader_time_ms() + 60 * MINUTE) << 12} 1")
    for name in ("busy", "killed"):
        client.ask(
            f"LPUSH bull:{name}:wait 2", f"LPUSH bull:{name}:active 1", f"SET bull:{name}:1:lock a EX 30"
        )
    for number in range(20):
        client.ask("RPOP long", f"LPUSH long more{number}", "SET bull:busy:1:lock a EX 30")
        # Celery's workers take only urgent jobs, whose list is empty at every sample.
        client.call(b"HSET", b"unacked", b"tag%d" % number, b'[{"body": ""}, "", "urgent"]')
        client.ask(f"ZADD unacked_index {number} tag{number}")
        single.advance(20 * SECOND)
    assert {name: row["state"] for name, row in table(node).items()} == {
        "long": "ok", "urgent": "ok", "paused": "paused", "busy": "busy", "killed": "stuck", "delayed": "ok",
    }  # fmt: skip
    client.ask("HDEL bull:paused:meta paused")
    single.advance(20 * SECOND)
    assert table(node)["paused"]["state"] == "ok", "its workers get five minutes, too"


def test_ages_survive_a_failover_and_are_lower_bounds_after_a_restart_of_all_nodes(cluster):
    client = cluster.leader().client()
    declare_celery(client)
    cluster.advance(25 * SECOND)
    client.ask("LPUSH celery job")
    cluster.advance(40 * SECOND)
    for node in cluster.followers():  # as in a rolling restart
        cluster.crash(node.id)
        cluster.boot(node.id).advance(6 * SECOND)
    cluster.crash(cluster.leader().id)
    cluster.elect()
    cluster.advance(6 * SECOND)
    row = table(cluster.leader())["celery"]
    assert (row["unmoved_s"] >= 50, row["unmoved_is_minimum"]) == (True, False)
    for name in [*cluster.nodes]:
        cluster.crash(name)
    cluster.boot().elect()
    cluster.advance(20 * SECOND)
    row = table(cluster.leader())["celery"]
    assert (row["waiting"], row["unmoved_s"] < 25, row["unmoved_is_minimum"]) == (1, True, True)


def test_a_node_takes_the_table_while_it_loads_and_has_no_raft_core_yet(cluster, monkeypatch):
    client = cluster.leader().client()
    declare_celery(client)
    client.ask("LPUSH celery job")
    cluster.advance(MINUTE)
    leader, follower = cluster.leader(), cluster.followers()[0]
    leader.group.events.peer_connected(follower.id)
    frame = wire.Forwarded([*map(channel._unpacked, leader.group.channel.outgoing.pop(follower.id))])
    with monkeypatch.context() as patch:
        patch.setattr(follower.group, "loading", True)
        patch.delattr(follower.group, "driver")
        follower.group.channel.arrived_while_loading(leader.id, frame)
    assert table(follower)["celery"]["waiting"] == 1


@pytest.mark.slow
def test_a_node_that_leads_right_after_its_restart_has_the_table(cluster):
    client = cluster.leader().client()
    declare_celery(client)
    client.ask("LPUSH celery job")
    cluster.advance(MINUTE)
    for _ in range(5):
        restarted = cluster.followers()[0].id
        cluster.crash(restarted)
        cluster.boot(restarted).advance(100)
        cluster.leader().client().send(f"RAFT TRANSFER {restarted}")
        cluster.advance(21 * SECOND)
        assert cluster.leader().id == restarted
        assert table(cluster.leader())["celery"]["unmoved_s"] >= 60


@pytest.mark.parametrize(
    ("command", "end"),
    [
        ("BRPOP huey.redis.app 0", "right"),
        ("BLPOP other huey.redis.app 0", "left"),
        ("BLMOVE huey.redis.app taken RIGHT LEFT 0", "right"),
        ("BLMPOP 0 2 other huey.redis.app left COUNT 2", "left"),
        ("BZPOPMIN huey.redis.app 0", "min"),
        ("BZMPOP 0 1 huey.redis.app MAX", "max"),
    ],
)
def test_a_key_for_which_a_worker_waits_is_a_queue_even_after_that_worker_has_died(
    single, client, command, end
):
    worker = single.leader().client().send(command)
    single.advance(45 * SECOND)
    assert table(single.leader())["huey.redis.app"]["idle"] == 1
    worker.vanish()
    single.advance(SECOND)
    a, b = 50 * "a", 50 * "b"
    client.ask(
        f"ZADD huey.redis.app 1 {a} 2 {b}" if end in ("min", "max") else f"LPUSH huey.redis.app {a} {b}"
    )
    single.advance(20 * SECOND)
    row = table(single.leader())["huey.redis.app"]
    assert (row["next_end"], row["waiting"], row["idle"], row["unmoved_s"] >= 10) == (end, 2, 0, True)


def test_a_worker_that_is_mostly_busy_reveals_its_queue(single):
    for _ in range(8):
        worker = single.leader().client().send("BRPOP huey.redis.app printer:mutex gpu:pool 0")
        single.advance(5 * SECOND)
        worker.vanish()
        single.advance(20 * SECOND)
    assert [*table(single.leader())] == ["huey.redis.app"]


def test_delayed_jobs_that_are_due_wait_for_a_worker(single, client):
    now_ms = single.leader().group.leader_time_ms()
    client.ask("HSET bull:b:meta version bullmq:6.0.0")
    for number, due_ms in enumerate((now_ms + SECOND, now_ms + SECOND, now_ms + 60 * MINUTE)):
        client.ask(f"ZADD bull:b:delayed {(due_ms << 12) + number} {number}")
        job = b'{"args":[],"options":{"redis_message_id":"a","eta":%d},"message_id":"a"}' % due_ms
        for name in ("dead", "full"):
            client.call(b"HSET", f"dramatiq:{name}.DQ.msgs".encode(), b"%d" % number, job)
            client.ask(f"RPUSH dramatiq:{name}.DQ {number}")
    client.ask("SADD dramatiq:__acks__.w.full.DQ 9")  # a live worker has a full prefetch of delayed jobs
    for _ in range(17):
        client.ask(f"ZADD dramatiq:__heartbeats__ {single.leader().group.leader_time_ms()} w")
        single.advance(20 * SECOND)
    rows = table(single.leader())
    assert {name: (row["waiting"], row["delayed"], row["state"]) for name, row in rows.items()} == {
        "b": (2, 1, "stuck"), "dead": (2, 1, "stuck"), "full": (0, 3, "ok"),
    }  # fmt: skip


def test_replies_and_locks_do_not_crowd_out_a_queue(single, client):
    node = single.leader()
    crowd = [f"answer:{number}" for number in range(300)]
    crowd += "lock-signal:orders", "4f2a61c0-77aa-4c5e-9d0b-2f6f1f0a9c11.reply.celery.pidbox"
    declare_celery(client)
    node.client().send(f"BLPOP {' '.join(crowd)} 0")
    node.client().send("BRPOP jobs celery 0")
    single.advance(25 * SECOND)
    node.client().send("BLPOP result 20")
    single.advance(25 * SECOND)
    assert [(name, row["kind"]) for name, row in table(node).items()] == [
        ("celery", "Celery"),
        ("jobs", "list"),
    ]


@pytest.mark.slow
def test_mailboxes_are_no_queues_although_few_are_waited_for_at_a_time(single, client):
    for start in range(0, 40, 10):
        users = [f"inbox:{number}" for number in range(start, start + 10)]
        online = single.leader().client().send(f"BLPOP {' '.join(users)} jobs:high 0")
        single.advance(45 * SECOND)
        online.vanish()
        single.advance(SECOND if start < 20 else 6 * MINUTE)
        client.ask(*(f"LPUSH {each} hello" for each in users))
    assert [*table(single.leader())] == ["jobs:high"]


def test_jobs_that_look_alike_never_count_as_unmoved(single, client):
    worker = single.leader().client().send("BLPOP pings 0")
    single.advance(45 * SECOND)
    worker.vanish()
    client.ask("RPUSH pings" + 200 * " ping")
    for _ in range(4):
        client.ask("LPOP pings", "RPUSH pings ping")
        single.advance(5 * SECOND)
    assert table(single.leader())["pings"]["unmoved_s"] is None


def test_each_consumer_group_is_a_queue_in_any_database(single, client):
    client.ask("SELECT 3", *(f"XADD payments {number}-0 a b" for number in range(1, 6)), "XADD log * a b")
    client.ask("XGROUP CREATE payments fast 0", "XGROUP CREATE payments slow 0", "XDEL payments 4-0")
    client.ask("XREADGROUP GROUP fast c STREAMS payments >", "XACK payments fast 1-0")
    client.send("XREADGROUP GROUP fast c BLOCK 0 STREAMS payments >")
    single.advance(25 * SECOND)
    shown = {
        name: (row["db"], row["waiting"], row["running"], row["idle"])
        for name, row in table(single.leader()).items()
    }
    assert shown == {"payments (slow)": (3, 4, 0, 0), "payments (fast)": (3, 0, 3, 1)}


@pytest.mark.slow
def test_a_backlog_that_keeps_growing_is_filling_but_one_burst_is_not(single, client):
    node = single.leader()
    client.ask("CONFIG SET maxmemory 8mb")
    for name in ("burst", "steady"):
        declare_celery(client, name)

    def push(name, minute, count):
        client.call(b"LPUSH", name, *(b"%d %d" % (minute, number) + b"x" * 1000 for number in range(count)))
        client.call(b"RPOP", name)

    for minute in range(13):
        assert minute > 10 or not warnings(node)
        push(b"burst", minute, 2000 if minute == 4 else 1)
        push(b"steady", minute, 101)
        single.advance(MINUTE)
    ((subject, text),) = warnings(node)
    assert subject == "filling queue"
    assert "most of all in the queue steady" in text
    assert 1_600 < int(fields(node, "health")["queues_growth_bytes_per_s"]) < 1_900  # 100 jobs a minute
    client.ask("CONFIG SET maxmemory 1gb")
    assert not warnings(node)


@pytest.mark.slow
@pytest.mark.parametrize(("first", "later"), [(500_000, 10), (10, 20_000)])
@pytest.mark.parametrize(
    ("declare", "push", "job"),
    [
        ("SADD rq:queues rq:queue:q", "RPUSH rq:queue:q", b"rq:job:%d"),
        ("HSET bull:q:meta version bullmq:6.0.0", "LPUSH bull:q:wait", b"bull:q:%d"),
    ],
)
def test_the_growth_follows_from_the_size_of_new_jobs(single, client, declare, push, job, first, later):
    client.ask(declare)
    chance = random.Random(1)
    for number in range(25):
        client.call(b"HSET", job % number, b"data", chance.randbytes(later if number else first))
        client.ask(f"{push} {number}")
        single.advance(30 * SECOND)
    growth = int(fields(single.leader(), "health")["queues_growth_bytes_per_s"])
    assert later // 30 <= growth <= (later + 1000) // 30


@pytest.mark.slow
def test_the_lag_of_a_capped_stream_fills_no_memory(single, client):
    def add(count):
        client.ask(*[f"XADD events MAXLEN 300 * data {'x' * 1000}"] * count)

    add(300)
    client.ask("XGROUP CREATE events slow $")
    for _ in range(13):
        add(20)
        single.advance(MINUTE)
    assert int(fields(single.leader(), "health")["queues_growth_bytes_per_s"]) < 20  # its lag has 330


def test_a_retried_job_of_bullmq_has_not_waited_since_its_creation(single, client):
    client.ask("HSET bull:q:meta version bullmq:6.0.0", "LPUSH bull:q:wait 1")
    client.ask(f"HSET bull:q:1 timestamp {single.leader().group.leader_time_ms() - 60 * MINUTE} ats 1")
    single.advance(25 * SECOND)
    assert table(single.leader())["q"]["oldest_s"] < 30


LOOK_ALIKES = (
    "SADD resque:queues mail", "RPUSH resque:queue:mail {}", "SADD queues a", "HSET user:1:meta version 3",
    "HSET chat:room.msgs 1 hello", "SET _kombu.binding.a b", "SADD _kombu.binding.b c", "SET rq:queues a",
    "LPUSH user:2:meta a", "ZADD other:queues 1 a", "XADD log * a b",
)  # fmt: skip
STRANGE_CONTENT = (
    "SADD {rq}:queues {rq}:queue:a", "RPUSH {rq}:queue:a 1", "HSET {rq}:job:1 enqueued_at 99999-99Z",
    "SET {rq}:wip:a x", "SADD {rq}:workers:a w x", "HSET w last_heartbeat \\xffZ", "SET x y",
    "HSET bull:b:meta opts.maxLenEvents 1", "LPUSH bull:b:wait 0:0 1", "HSET bull:b:1 timestamp nan",
    "SADD bull:b:prioritized 1", "SADD s:queues c", "SADD s:processes p", "HSET s:p info [[[",
    "SADD t:queues d", "SADD t:processes p", "SET t:queue:d x", "SET t:paused x",
)  # fmt: skip


def test_other_keys_are_no_queues_and_strange_content_gives_dashes(single, client):
    client.ask(*LOOK_ALIKES)
    single.advance(25 * SECOND)
    assert table(single.leader()) == {}
    client.ask(*STRANGE_CONTENT)
    single.advance(22 * SECOND)
    rows = table(single.leader())
    assert {name: row["waiting"] for name, row in rows.items()} == {"{rq}:a": 1, "b": 1, "s:c": 0, "t:d": 0}
    assert rows["s:c"]["workers"] is None
    assert all(row["oldest_s"] is None or row["oldest_is_minimum"] for row in rows.values())


def test_a_removed_queue_disappears(single, client, monkeypatch):
    monkeypatch.setattr(watch, "UNUSED_MS", 30 * SECOND)
    declare_celery(client)
    client.ask("HSET bull:a:meta opts.maxLenEvents 1")
    single.advance(MINUTE)
    assert len(table(single.leader())) == 2
    client.ask("FLUSHALL")
    single.advance(40 * SECOND)
    assert table(single.leader()) == {}


def test_the_search_of_a_large_slot_misses_no_queue_while_keys_are_deleted(single, client, monkeypatch):
    monkeypatch.setattr(search, "STEP_KEYS", 8)
    for number in range(100):
        client.ask(f"SET {{bull}}:job{number} a", f"HSET {{bull}}:q{number}:meta opts.maxLenEvents 1")
    found = set()
    for place in filter(None, search.QueueSearch(single.leader().keyspace).steps()):
        client.ask(f"DEL {{bull}}:job{len(found)}")
        found.add(place.name)
    assert len(found) == 100


def test_a_later_search_finds_new_queues_without_looking_at_all_old_keys(single, client, monkeypatch):
    monkeypatch.setattr(search, "REVISITED_KEYS", 1)
    searches = search.QueueSearch(single.leader().keyspace)

    def names():
        return {place.name for place in searches.steps() if place}

    client.ask(*(f"SET {{t}}:{number} a" for number in range(9)), "XADD {s} * a b", "SET {t}:last a")
    assert names() == set()
    client.ask(
        "HSET {t}:a:meta opts.maxLenEvents 1", "DEL {t}:last", "SET {t}:last a", "XGROUP CREATE {s} g 0"
    )
    found = [names() for _ in range(13)]
    assert all(b"a" in each for each in found)
    assert (b"{s}" in found[0], b"{s}" in found[-1]) == (False, True)


def test_a_search_of_many_new_keys_exceeds_the_budget_until_it_has_caught_up(single, client, monkeypatch):
    monkeypatch.setattr(search, "CATCH_UP_KEYS", 100)
    monkeypatch.setattr(search, "REVISITED_KEYS", 1)
    node = single.leader()
    single.advance(SECOND)
    client.ask("MSET " + " ".join(f"key{number} a" for number in range(600)))
    for number in range(10):
        declare_celery(client, f"queue{number}")
    single.clock.tick_ns = 500_000  # so each slot takes as long as hundreds of keys
    single.advance(MINUTE)
    assert len(table(node)) == 10
    before_us = int(fields(node, "queues")["queue_cpu_usec"])
    single.advance(30 * SECOND)
    assert int(fields(node, "queues")["queue_cpu_usec"]) - before_us < 0.01 * 30e6


def test_the_search_is_behind_after_a_refill_and_in_a_leader_that_returns(cluster, monkeypatch):
    monkeypatch.setattr(search, "CATCH_UP_KEYS", 10)
    node = cluster.leader()
    client = node.client()
    searches = node.parts.watch._keys
    fill = "MSET " + " ".join(f"key{number} a" for number in range(20))
    client.ask(fill)
    cluster.advance(20 * SECOND)
    assert not searches.is_behind()
    client.ask("FLUSHALL")
    cluster.advance(SECOND)
    client.ask(fill)
    assert searches.is_behind()
    cluster.advance(20 * SECOND)
    assert not searches.is_behind()
    client.ask(f"RAFT TRANSFER {cluster.followers()[0].id}")
    cluster.advance(SECOND)
    assert cluster.leader() is not node
    assert searches.is_behind()


WRITES = (
    "SET {} 1", "SADD {} q rq:queue:q w q::q", "ZADD {} 1 1 9e99 w", "RPUSH {} 1 0:0", "XADD {} * a b",
    "HSET {} opts.maxLenEvents 1 1 x w x state busy info 1", "HSETEX {} PX 3000 FIELDS 1 opts.maxLenEvents 1",
    "JSON.SET {} $ 1", "BF.ADD {} a", "PEXPIRE {} 2000", "DEL {}",
)  # fmt: skip
ANCHORS = (
    "SADD _kombu.binding.q q::q", "SADD rq:queues rq:queue:q", "ZADD d:__heartbeats__ 9e99 w", "RPUSH d:q 1",
    "HSET b:q:meta opts.maxLenEvents 1", "RPUSH b:q:wait 1", "SADD queues q", "SADD processes w",
    "RPUSH q 1", "RPUSH rq:queue:q 1", "SADD rq:workers:q w",
)  # fmt: skip
KEYS = """
    _kombu.binding.q q q:3 unacked unacked_index rq:queues rq:queue:q rq:job:1 rq:wip:q rq:failed:q w w:work
    rq:workers:q d:__heartbeats__ d:q d:q.msgs d:q.XQ d:q.DQ.msgs b:q:meta b:q:wait b:q:prioritized b:q:1
    b:q:active queues queue:q processes paused b:q:delayed d:q.DQ retry schedule dead
    rq:rl-keys rq:rl:1:rate_limited
    arq:queue arq:job:1 arq:in-progress:1 saq:q:incomplete saq:q:queued saq:q:active saq:q:stats taskiq
"""


@pytest.mark.slow
def test_no_type_or_content_of_a_librarys_keys_causes_an_exception(single, client):
    chance = random.Random(1)
    keyspace = single.leader().keyspace
    places = {Place("arq", 0, b"arq:queue")}
    for _ in range(300):
        for key in chance.sample(KEYS.split(), 8):
            client.ask(f"DEL {key}", *(each.format(key) for each in chance.sample(WRITES, 3)))
        for anchor in chance.sample(ANCHORS, 3):
            client.ask(f"DEL {anchor.split()[1]}", anchor)
        single.advance(300)
        places.update(filter(None, search.QueueSearch(keyspace).steps()))
        view = View(keyspace.database(0), keyspace.stamp_ms, None)
        for place in places:
            track(view, place, None)
    assert {place.kind for place in places} == {"Celery", "RQ", "Dramatiq", "BullMQ", "Sidekiq", "arq", "SAQ"}


@pytest.mark.parametrize("command", ["BLMOVE a b UP LEFT 0", "BLMPOP 0 1 a MIN", "BZMPOP 0 1 a LEFT"])
def test_a_pop_with_a_wrong_end_does_not_block(client, command):
    assert client.ask(command)[0].startswith("-ERR")


def test_a_queue_moves_with_its_slot_and_one_that_spans_shards_is_left_out(shards, first, second):
    first.ask("HSET bull:{a}:meta opts.maxLenEvents 1", "LPUSH bull:{a}:wait 1 2")
    first.ask("HSET bull:b:meta opts.maxLenEvents 1", "LPUSH bull:b:wait 1")
    shards.advance(22 * SECOND)
    assert set(table(first.leader())) == {"{a}", "b"}
    for key in (b"a", b"bull:b:wait"):
        shards.move(str(slot_of(key)), second)
        shards.wait_for_moves()
    shards.advance(22 * SECOND)
    assert table(first.leader()) == {}
    assert {name: row["waiting"] for name, row in table(second.leader()).items()} == {"{a}": 2}
