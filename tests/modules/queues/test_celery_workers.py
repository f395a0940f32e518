"""The jobs that Celery's workers hold count as waiting only with proof that the last worker was killed."""

import json
from datetime import UTC, datetime

import pytest

from tests.modules.queues.watching import (
    CONTROL,
    MINUTE,
    SECOND,
    declare_celery,
    start_worker,
    table,
    warnings,
)
from tests.modules.shards.node.conftest import first, second, shards
from tests.support.queue_watch import client, single

__all__ = ["client", "first", "second", "shards", "single"]
pytestmark = pytest.mark.extended


def take(client, tag, routing_key="celery", exchange="", prefix="", eta_ms=None):
    eta = eta_ms and datetime.fromtimestamp(eta_ms / 1000, UTC).isoformat()
    job = json.dumps([{"body": "", "headers": {"eta": eta}}, exchange, routing_key])
    client.call(b"HSET", f"{prefix}unacked".encode(), str(tag).encode(), job.encode())
    client.ask(f"ZADD {prefix}unacked_index 1 {tag}")


def rows(cluster):
    return {name: (row["waiting"], row["state"]) for name, row in table(cluster.leader()).items()}


@pytest.mark.slow
def test_a_killed_worker_that_holds_all_jobs_raises_the_alert(single, client):
    for name in ("celery", "büro", "later", "empty"):
        declare_celery(client, name)
    client.call(b"SADD", b"_kombu.binding.topic", b"mail.#\x06\x16^mail\x06\x16celery")
    worker = start_worker(single, client)
    take(client, 1)
    take(client, 2, "mail.eu", "topic")
    take(client, 3, "büro")
    take(client, 4, "later", eta_ms=single.leader().group.leader_time_ms() + 15 * MINUTE)
    single.advance(6 * MINUTE)
    assert set(rows(single).values()) == {(0, "ok")}
    worker.vanish()
    single.advance(6 * MINUTE)
    assert rows(single) == {
        "celery": (2, "stuck"), "büro": (1, "stuck"), "later": (0, "ok"), "empty": (0, "ok"),
    }  # fmt: skip
    assert warnings(single.leader())[0][1].startswith("the queue celery has 2 jobs, and no worker has taken")
    single.advance(4 * MINUTE)
    assert rows(single)["later"] == (1, "ok")
    start_worker(single, client, "heir")  # it takes the jobs back after `visibility_timeout`
    single.advance(10 * SECOND)
    assert set(rows(single).values()) == {(0, "ok")}


def test_only_a_subscription_of_the_same_application_shows_a_live_worker(single, client):
    for prefix in ("", "a:", "b:", "c:"):
        declare_celery(client, prefix=prefix)
        take(client, 1, prefix=prefix)
        client.ask(f"SADD {prefix}{CONTROL} killed")
    start_worker(single, client, prefix="a:")
    start_worker(single, client, prefix="b:", pattern="/1.celery.pidbox")
    start_worker(single, client, prefix="c:", pattern="own.celery.pidbox")  # with `fanout_prefix`
    single.advance(30 * SECOND)
    # The last of these patterns names no database, and may be of the application without a prefix, too.
    assert rows(single) == {
        "celery": (0, "ok"), "a:celery": (0, "ok"), "b:celery": (1, "ok"), "c:celery": (0, "ok"),
    }  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("has_leftover", [False, True])
def test_a_worker_that_finishes_its_job_after_sigterm_is_not_dead(single, client, has_leftover):
    declare_celery(client)
    if has_leftover:
        client.ask(f"SADD {CONTROL} killed-last-week")
    worker = start_worker(single, client)
    take(client, 1)
    single.advance(30 * SECOND)
    client.ask(f"SREM {CONTROL} w")
    worker.vanish()
    single.advance(6 * MINUTE)
    assert rows(single) == {"celery": (0, "ok")}


@pytest.mark.parametrize("has_leftover", [False, True])
def test_a_worker_without_remote_control_is_not_dead(single, client, has_leftover):
    declare_celery(client)
    if has_leftover:
        client.ask(f"SADD {CONTROL} killed-last-week")
    single.advance(30 * SECOND)
    take(client, 1)
    single.advance(30 * SECOND)
    assert rows(single) == {"celery": (0, "ok")}


def test_a_node_that_knows_only_its_own_subscribers_calls_no_worker_dead(shards, first, second):
    client = first.leader().client()
    declare_celery(client, prefix="{a}")
    take(client, 1, prefix="{a}")
    first.ask(f"SADD {{a}}{CONTROL} w")
    second.leader().client().send("PSUBSCRIBE {a}/0.celery.pidbox")
    shards.advance(30 * SECOND)
    assert rows(first) == {"{a}celery": (0, "ok")}


def test_a_new_leader_knows_which_bindings_are_old(make_cluster):
    cluster = make_cluster(3).boot()
    client = cluster.elect().client()
    declare_celery(client)
    client.ask(f"SADD {CONTROL} killed-last-week")
    cluster.advance(30 * SECOND)
    take(client, 1)
    cluster.crash(cluster.leader().id)
    cluster.advance(30 * SECOND)
    assert rows(cluster) == {"celery": (0, "ok")}
    cluster.leader().client().ask(f"SADD {CONTROL} killed-now")
    cluster.advance(10 * SECOND)
    assert rows(cluster) == {"celery": (1, "ok")}
