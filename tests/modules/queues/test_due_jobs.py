"""Jobs that only a worker can move on are waiting, and are stuck without that worker."""

import pytest

from tests.modules.queues.watching import MINUTE, SECOND, table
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
