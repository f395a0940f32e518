"""Jobs that a library holds back, or that a dead worker has taken, are in a column, and alerts are true."""

import json

import pytest

from ironkv.modules.queues.cli.listing import queues_in
from tests.modules.queues.models import MODELS
from tests.modules.queues.watching import MINUTE, SECOND, table, warnings
from tests.support.queue_watch import client, single

__all__ = ["client", "single"]
pytestmark = pytest.mark.extended


def figures(cluster, *columns):
    return {name: tuple(row[each] for each in columns) for name, row in table(cluster.leader()).items()}


def sidekiq_job(number, queue):
    return json.dumps(
        {"queue": queue, "args": [{"queue": "no"}], "jid": number}, separators=(",", ":")
    ).encode()


def test_the_jobs_of_a_dead_worker_wait_and_are_stuck_unless_another_worker_lives(single, client):
    now_ms = single.leader().group.leader_time_ms()
    for name in ("dead", "heir"):
        client.ask(f"HSET bull:b-{name}:meta version bullmq:6", f"LPUSH bull:b-{name}:active 1 2")
        client.ask(f"SADD rq:queues rq:queue:r-{name}", f"ZADD rq:wip:r-{name} 1 1:a 2 2:a")
        client.ask(f"HSET {name}:d.msgs 1 a 2 b", f"SADD {name}:__acks__.killed.d 1 2")
        client.ask(f"ZADD {name}:__heartbeats__ {now_ms} killed")
        client.ask(f"ZADD saq:s-{name}:incomplete 0 1 0 2", f"RPUSH saq:s-{name}:active 1 2")
        client.ask(f"XADD {name} 1 a b", f"XADD {name} 2 a b", f"XGROUP CREATE {name} g 0")
        client.ask(f"XREADGROUP GROUP g killed STREAMS {name} >")
    client.ask("SADD rq:workers:r-heir rq:worker:w", "HSET rq:worker:w state idle")
    for request in ("BLPOP rq:queue:r-heir 0", "XREADGROUP GROUP g w BLOCK 0 STREAMS heir >"):
        single.leader().client().send(request)
    for _ in range(20):
        now_ms = single.leader().group.leader_time_ms()
        client.ask("SET bull:b-heir:stalled-check 1 EX 30", f"ZADD heir:__heartbeats__ {now_ms} w")
        client.ask(f"ZADD saq:s-heir:stats {now_ms + 30 * SECOND} w")
        single.advance(20 * SECOND)
    assert figures(single, "waiting", "running", "state") == {
        **dict.fromkeys(("b-dead", "r-dead", "dead:d", "s-dead", "dead (g)"), (2, 0, "stuck")),
        **dict.fromkeys(("b-heir", "r-heir", "heir:d"), (2, 0, "ok")),
        **dict.fromkeys(("s-heir", "heir (g)"), (0, 2, "ok")),
    }


def test_a_queue_that_waits_on_purpose_or_has_an_unknown_worker_is_not_stuck(single, client):
    client.ask("HSET bull:limited:meta version bullmq:6", "LPUSH bull:limited:wait 1")
    client.ask("SET bull:limited:limiter 1 EX 600")
    client.ask("SADD rq:queues rq:queue:bank", "SADD rq:rl-keys k", "ZADD rq:failed:bank -1 a -1 b 1 old")
    for number in range(300):
        client.ask(f"HSET rq:job:{number} origin bank", f"ZADD rq:rl:k:rate_limited {number} {number}")
    client.ask("SADD queues future", "SADD processes p", 'HSET p info {"format":9}')
    client.call(b"LPUSH", b"queue:future", sidekiq_job(1, "future"))
    # This worker was killed, and its scheduler keeps the subscription.
    client.ask("SADD rq:queues rq:queue:killed", "RPUSH rq:queue:killed 1", "SET rq:scheduler-lock:killed 1")
    client.ask("SADD rq:workers:killed rq:worker:w")
    single.leader().client().send("SUBSCRIBE rq:pubsub:w")
    single.advance(6 * MINUTE)
    assert figures(single, "waiting", "failed", "state") == {
        "limited": (1, 0, "busy"), "bank": (300, 2, "ok"),
        "future": (1, 0, "busy"), "killed": (1, 0, "stuck"),
    }  # fmt: skip


def test_each_library_is_listed_with_its_waiting_jobs(single, client):
    for model in MODELS:
        queue = model("arq:queue" if model.__name__ == "Arq" else model.__name__)
        for command in (*queue.declare(), *queue.add(1, 10), *queue.add(2, 10)):
            client.call(*command)
    client.ask('LPUSH taskiq {"task_id":1} {"task_id":2}')
    single.advance(25 * SECOND)
    kinds = "Celery", "RQ", "Dramatiq", "BullMQ", "Sidekiq", "arq", "SAQ", "Taskiq"
    assert sorted(figures(single, "kind", "waiting").values()) == sorted((kind, 2) for kind in kinds)


def test_sidekiq_8_has_its_threads_in_capsules(single, client):
    """These keys are those of Sidekiq 8.1.9 with two threads, without the fields that do not matter."""
    info = {"capsules": {"default": {"concurrency": 2, "mode": "strict", "weights": {"mailers": 0}}}}
    client.ask("SADD queues mailers", "SADD processes p", 'HSET p:work 1 {"queue":"mailers"}')
    client.call(b"HSET", b"p", b"info", json.dumps(info).encode(), b"concurrency", b"2", b"quiet", b"false")
    client.call(b"LPUSH", b"queue:mailers", sidekiq_job(1, "mailers"))
    single.advance(30 * SECOND)
    assert figures(single, "waiting", "running", "workers", "state") == {"mailers": (1, 1, 2, "busy")}


@pytest.mark.slow
def test_jobs_that_fail_much_faster_than_before_are_reported(single, client):
    client.ask("SADD queues mail other", "SADD processes p", "HSET bull:flaky:meta version bullmq:6")
    for minute in range(9):
        assert not warnings(single.leader())
        client.ask("ZADD bull:flaky:failed " + " ".join(f"1 {minute}-{number}" for number in range(30)))
        single.advance(MINUTE)
    later_s = single.leader().group.leader_time_ms() // 1000 + 3_600
    client.call(
        b"ZADD",
        b"retry",
        *(each for n in range(5_000) for each in (b"%d" % (later_s + n), sidekiq_job(n, "mail"))),
    )
    single.advance(10 * SECOND)
    ((subject, text),) = warnings(single.leader())
    assert subject == "failing jobs"
    assert text.startswith("5,000 jobs of the queue mail have failed in five minutes")
    assert figures(single, "delayed") == {"mail": (5_000,), "other": (0,), "flaky": (0,)}
    client.call(
        b"ZADD", b"retry", *(each for n in range(500) for each in (b"%d" % later_s, sidekiq_job(n, "other")))
    )
    single.advance(7 * MINUTE)
    assert not warnings(single.leader())
    assert figures(single, "delayed")["mail"] == (None,), "a sample cannot divide so many jobs exactly"


def test_a_key_that_a_sample_reads_is_no_queue_and_a_queue_with_an_id_is_listed_with_jobs(single, client):
    uuid = "4f2a61c0-77aa-4c5e-9d0b-2f6f1f0a9c11"
    for name in ("a:b", f"customer-{uuid}", f"bcast.{uuid}"):
        client.ask(f"SADD _kombu.binding.{name} {name}::{name}")
    client.ask(f"SADD _kombu.binding.reply.celery.pidbox a::{uuid}.reply", f"LPUSH {uuid}.reply pong")
    worker = single.leader().client().send("BRPOP a:b a:b:1 a:b:2 0")
    single.advance(MINUTE)
    worker.vanish()
    single.advance(SECOND)
    client.ask("LPUSH a:b:1 one", "LPUSH a:b:2 two", f"LPUSH customer-{uuid}:3 three")
    single.advance(30 * SECOND)
    assert figures(single, "kind", "waiting") == {"a:b": ("Celery", 2), f"customer-{uuid}": ("Celery", 1)}


def test_a_queue_of_celery_has_one_row_after_a_change_of_its_separator(single, client):
    client.call(b"SADD", b"_kombu.binding.mail", b"mail\x06\x16\x06\x16mail")
    client.call(b"LPUSH", b"mail\x06\x163", b"old")
    single.advance(25 * SECOND)
    client.ask("SADD _kombu.binding.mail mail::mail", "LPUSH mail one", "LPUSH mail:1 two")
    single.advance(30 * SECOND)
    assert [each.row.waiting for each in queues_in(single.leader().keyspace)] == [3]
    assert "queues_waiting:3\r\n" in str(client.call(b"INFO", b"everything"), "utf-8")
