"""The record of the switch."""

from __future__ import annotations

import pytest

from ironkv.modules.migration.state.switch import SWITCHED_FROM, source_names
from ironkv.state.tables.feature_level import OLDEST, RECORDED_SWITCH
from tests.modules.migration.test_follow import Replica


def sample() -> tuple[str, ...]:
    return source_names([("s1", 26379), ("::1", 26379)], "orders")


@pytest.mark.parametrize(
    ("level", "ending", "expected"),
    [(RECORDED_SWITCH, "", ("redis:6379",)), (RECORDED_SWITCH, "DISCARD", ()), (OLDEST, "", ())],
)
def test_only_a_switch_is_recorded_and_only_until_the_next_migration(
    level: int, ending: str, expected: tuple[str, ...]
) -> None:
    replica = Replica()
    replica.keyspace.tables.feature_level = level
    replica.follow()
    replica.run(f"IRONKV FOLLOW NO ONE {ending}")
    replica.run("IRONKV FOLLOW NO ONE")  # a tool that repeats its command
    replica.run("FLUSHALL")
    assert SWITCHED_FROM.of(replica.keyspace) == expected
    replica.follow()
    assert not SWITCHED_FROM.of(replica.keyspace)
