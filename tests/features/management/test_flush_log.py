"""Each node logs the entry of a flush."""

import logging

import pytest

from ironkv.features.management import flush_log
from tests.support.virtual_cluster import Maker


@pytest.mark.extended
def test_flushes_that_remove_keys_are_logged_at_a_limited_rate(
    make_cluster: Maker, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    client = node.client()
    caplog.set_level(logging.INFO, flush_log.log.name)
    caplog.clear()
    client.ask("FLUSHALL", "SELECT 3", "SET a 1")
    client.call(b"EVAL", b"return redis.call('FLUSHDB')", b"0")
    index = node.state_machine.applied
    (line,) = caplog.messages
    assert line.startswith(f"entry {index} has flushed db3. ")
    assert "undo.md" in line

    client.ask(*["SET a 1", "FLUSHALL"] * 30)
    assert len(caplog.messages) == flush_log.LINES_MAX
    assert "not logged" in caplog.messages[-1]
    cluster.advance(1000 * flush_log.PERIOD_S)
    client.ask("SET a 1", "FLUSHALL")
    assert len(caplog.messages) == flush_log.LINES_MAX + 1
