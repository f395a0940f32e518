"""Live workers that write no heartbeat, and lists that hold no jobs, raise no alert."""

import pytest

from tests.modules.queues.watching import MINUTE, SECOND, table
from tests.support.queue_watch import client, single

__all__ = ["client", "single"]
pytestmark = pytest.mark.extended


def states(cluster):
    return {name: row["state"] for name, row in table(cluster.leader()).items()}


@pytest.mark.slow
def test_a_simple_worker_of_rq_lives_as_long_as_its_subscription(single, client):
    workers = []
    for name in ("timeout", "endless"):
        client.ask(f"SADD rq:queues rq:queue:{name}", f"RPUSH rq:queue:{name} 1")
        client.ask(f"SADD rq:workers:{name} rq:worker:{name}")
        workers.append(single.leader().client().send(f"SUBSCRIBE rq:pubsub:{name}"))
    # The hash of a worker whose job has no timeout has expired.
    client.ask("HSET rq:worker:timeout state busy last_heartbeat 2020-01-01T00:00:00.0Z")
    single.advance(6 * MINUTE)
    assert states(single) == {"timeout": "busy", "endless": "busy"}
    assert [row["workers"] for row in table(single.leader()).values()] == [1, 1]
    for each in workers:
        each.vanish()
    single.advance(6 * MINUTE)
    assert states(single) == {"timeout": "stuck", "endless": "stuck"}


@pytest.mark.slow
def test_a_silent_worker_of_dramatiq_lives_until_it_misses_a_delayed_job(single, client):
    now_ms = single.leader().group.leader_time_ms()
    for name, held in (("full", 500), ("killed", 499)):
        ids = [b"%d" % number for number in range(held + 1)]
        job = b'{"args":[],"options":{"eta":%d},"message_id":"a"}' % (now_ms + 6 * MINUTE)
        client.call(
            b"HSET", f"dramatiq:{name}.DQ.msgs".encode(), *(each for id_ in ids for each in (id_, job))
        )
        client.call(b"SADD", f"dramatiq:__acks__.{name}.{name}.DQ".encode(), *ids[:held])
        client.ask(f"RPUSH dramatiq:{name}.DQ {held}", f"SADD dramatiq:__acks__.{name}.{name} running")
        client.ask(
            f"RPUSH dramatiq:{name} next", f"ZADD dramatiq:__heartbeats__ {now_ms - 2 * MINUTE} {name}"
        )
    single.advance(6 * MINUTE - SECOND)
    assert states(single) == {"full": "busy", "killed": "stuck"}
    single.advance(7 * MINUTE)
    assert states(single)["full"] == "stuck"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("elements", "state"),
    [
        (["0", "1", "2"], "ok"),
        (["4f2a61c0-77aa-4c5e-9d0b-2f6f1f0a9c11"], "ok"),
        ([str(number) for number in range(101)], "stuck"),
        ([8 * "a-job-"], "stuck"),
    ],
)
def test_the_free_tokens_of_a_semaphore_are_no_stuck_jobs(single, client, elements, state):
    waiter = single.leader().client().send("BLPOP export-slots 0")
    single.advance(45 * SECOND)
    waiter.vanish()
    single.advance(SECOND)
    client.ask(f"RPUSH export-slots {' '.join(elements)}")
    single.advance(6 * MINUTE)
    assert states(single) == {"export-slots": state}
