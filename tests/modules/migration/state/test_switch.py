"""The record of the switch."""

import pytest

from ironkv.modules.migration.state.switch import SCAN_MARK, SWITCH, Switch, source_names
from ironkv.state.tables.feature_level import OLDEST, RECORDED_SWITCH
from tests.support.migration_links import Replica


def sample() -> Switch:
    return Switch(3, source_names([("s1", 26379), ("::1", 26379)], "orders"))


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
    assert SWITCH.of(replica.keyspace).names == expected
    replica.follow()
    assert not SWITCH.of(replica.keyspace).names


def test_the_switch_of_a_scan_is_recorded() -> None:
    replica = Replica()
    replica.run(f"SET {SCAN_MARK.decode()} Redis:6379")
    assert replica.run("IRONKV FOLLOW NO ONE PREPARE") == [[1, b"migrating"]]
    replica.run("IRONKV FOLLOW NO ONE COMMIT 1 Redis:6379")
    assert replica.run("IRONKV FOLLOW NO ONE CANCEL") == [[2, b"switched"]]
    assert SWITCH.of(replica.keyspace).names == ("redis:6379",)
