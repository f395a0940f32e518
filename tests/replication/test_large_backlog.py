"""A node serves its sockets and timers while it applies many large entries, as those of a migration."""

import pytest

from ironkv.replication import driver
from tests.support.virtual_cluster import Maker


def test_the_event_loop_runs_between_large_entries(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(3).boot()
    leader = cluster.elect()
    client = leader.client()
    cluster.isolate(leader.id)
    for number in range(6):
        client.ask(f"SET {number} {'x' * 200_000}")
        cluster.advance(driver.SLOW_COMMIT_MS + 5)
    first = leader.group.machine.applied
    assert leader.core.log.last_index >= first + 6
    seen = []
    run = leader.group.machine.run

    def slow_run(*arguments):
        cluster.now += 2 * driver.SLICE_MS
        leader.group.scheduler.call_soon(lambda: seen.append(leader.group.machine.applied))
        return run(*arguments)

    monkeypatch.setattr(leader.group.machine, "run", slow_run)
    cluster.heal()
    cluster.advance(200)
    assert client.take() == [b"OK"] * 6
    assert len(set(seen)) == 6
