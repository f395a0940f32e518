"""What a node tells operators about its shard: INFO, and the survey of the console."""

import pytest

from ironkv.admin.client.connection import info
from ironkv.modules.shards.node.messages import Heartbeat, PartAck
from ironkv.web.key_survey import KeySurvey
from tests.support.virtual_shards import Shard, Shards


def fields(shard: Shard) -> dict[str, str]:
    return info(shard.ask("INFO cluster")[0])


def surveyed(survey: KeySurvey, shard: Shard) -> list[bytes]:
    while survey.progress < 1:
        survey.scan_some(shard.leader().keyspace, [])
    survey.scan_some(shard.leader().keyspace, [])
    return [key for _, _, key in survey.biggest()]


def test_hand_over_that_does_not_end_has_a_duration(shards: Shards, first: Shard, second: Shard) -> None:
    shards.passes = lambda envelope, to: not (isinstance(envelope.body, Heartbeat) and envelope.body.imported)
    first.ask("SHARDS MOVE shard2 0-9")
    shards.advance(4_500)
    for shard in (first, second):
        seen = fields(shard)
        assert (seen["shard_held_seconds"], seen["shard_map_age_seconds"]) == ("4", "4")
    shards.passes = lambda envelope, to: True
    shards.wait_for_moves()
    seen = fields(first)
    assert (seen["shard_held_seconds"], seen["shard_map_age_seconds"]) == ("0", "0")


def test_first_shard_names_a_removed_shard_while_it_runs(shards: Shards, first: Shard, second: Shard) -> None:
    assert fields(first)["shard_strays"] == ""
    first.ask("SHARDS REMOVE shard2")
    shards.advance(8_000)
    assert fields(first)["shard_strays"] == "shard2=10.0.0.1:7021"
    shards.passes = lambda envelope, to: False
    shards.advance(5_500)
    assert fields(first)["shard_strays"] == ""


def test_survey_shows_neither_arriving_nor_departed_keys(shards: Shards, first: Shard, second: Shard) -> None:
    first.ask("SET a 1")  # slot 15495
    at_source = KeySurvey()
    assert surveyed(at_source, first) == [b"a"]
    shards.passes = lambda envelope, to: (
        not (isinstance(body := envelope.body, PartAck) and body.imported and body.imported.parts > 1)
    )
    first.ask("SHARDS MOVE shard2 15495")
    shards.advance(500)
    assert b"a" in second.leader().keyspace.database(0).values[15495]
    at_target = KeySurvey()
    assert surveyed(at_target, second) == at_target.prefixes() == []
    shards.passes = lambda envelope, to: True
    shards.wait_for_moves()
    assert surveyed(at_source, first) == []


def test_each_node_logs_once_that_a_shard_is_silent(
    shards: Shards, first: Shard, second: Shard, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "ironkv.modules.shards.node.monitor")
    shards.passes = lambda envelope, to: to is not first or envelope.shard == first.name
    shards.advance(6_000)
    shards.passes = lambda envelope, to: True
    shards.advance(2_500)
    assert [each.getMessage() for each in caplog.records if each.name.endswith("monitor")] == [
        *["no heartbeats from shard shard2: it has no leader, or cannot be reached"] * 3,
        *["shard shard2 is reachable again"] * 3,
    ]
