"""Jobs that only a worker can move on are waiting, and are stuck without that worker."""

import pytest

from tests.modules.queues.watching import MINUTE, SECOND, table, warnings
from tests.support.queue_watch import client, single

__all__ = ["client", "single"]
pytestmark = pytest.mark.extended


def figures(cluster):
    return {
        name: (row["waiting"], row["delayed"], row["state"]) for name, row in table(cluster.leader()).items()
    }


def test_a_producer_of_dramatiq_hides_no_dead_worker_for_good(single, client):
    now_ms = single.leader().group.leader_time_ms()
    client.ask(f"ZADD dramatiq:__heartbeats__ {now_ms - 10 * MINUTE} lately {now_ms - 61 * MINUTE} early")
    for name in ("lately", "early"):
        client.ask(f"HSET dramatiq:{name}.msgs 1 a", f"SADD dramatiq:__acks__.{name}.{name} 1")
    client.ask(f'HSET dramatiq:retry.DQ.msgs 1 {{"eta":{now_ms}}} 2 {{"eta":{now_ms + 60 * MINUTE}}}')
    client.ask("SADD dramatiq:__acks__.early.retry.DQ 1 2")
    for _ in range(9):
        client.ask(f"ZADD dramatiq:__heartbeats__ {single.leader().group.leader_time_ms()} producer")
        single.advance(40 * SECOND)
    assert figures(single) == {"lately": (1, 0, "ok"), "early": (1, 0, "stuck"), "retry": (1, 1, "stuck")}


def test_due_jobs_of_sidekiq_and_rq_are_stuck_without_a_process_that_moves_them(single, client):
    now_s = single.leader().group.leader_time_ms() // 1000
    for prefix, key in (("a:", "schedule"), ("b:", "retry")):
        for due_s in (now_s, now_s + 3_600):
            client.ask(f'ZADD {prefix}{key} {due_s} {{"class":"A","queue":"mail","args":[],"jid":{due_s}}}')
    client.ask("SADD b:queues mail", "SADD rq:queues rq:queue:rq")
    client.ask(f"ZADD rq:scheduled:rq {now_s} now {now_s + 3_600} later")
    single.advance(6 * MINUTE)
    assert figures(single) == dict.fromkeys(("a:mail", "b:mail", "rq"), (1, 1, "stuck"))
    assert sum("--with-scheduler" in text for _, text in warnings(single.leader())) == 1


def test_jobs_behind_a_shared_rate_limit_are_not_shown_as_none(single, client):
    client.ask("SADD rq:queues rq:queue:a rq:queue:b rq:queue:free", "SADD rq:rl-keys api")
    for number in range(300):
        client.ask(f"HSET rq:job:{number} origin {'ab'[number % 2]}")
        client.ask(f"ZADD rq:rl:api:rate_limited {number} {number}")
    single.advance(25 * SECOND)
    assert {name: row[0] for name, row in figures(single).items()} == {"a": None, "b": None, "free": 0}
