"""Progress of a transfer, as the leader reports it and `ironkv` shows it."""

from types import SimpleNamespace
from typing import Any

from ironkv.modules.migration.checks import summary
from ironkv.modules.migration.node.importer import RedisImporter
from ironkv.modules.migration.state.migration import Migration, Phase
from ironkv.system import clock


def progress(**link: Any) -> Any:
    """Return the progress of a leader that has 30,000 keys of the transfer `old`."""
    state = Migration(1, "redis", 6379, phase=Phase.TRANSFER, token=b"old", keys=30_000)
    group = SimpleNamespace(leading=True)
    link_so_far = SimpleNamespace(
        state=state,
        online=False,
        copies=True,
        is_alive=lambda now: True,
        settled=0,
        expected_bytes=0,
        expected_keys=60_000,
        **link,
    )
    importer: Any = SimpleNamespace(
        keyspace=SimpleNamespace(tables=SimpleNamespace(migration=state)),
        group=group,
        _link_of=lambda state: link_so_far,
        _trouble="",
        _sent=(),
        without_source_s=lambda: 0.0,
    )
    return RedisImporter.progress(importer)


@clock.injected(clock.SYSTEM._replace(boot_s=lambda: 1_000.0))
def test_keys_of_an_earlier_transfer_do_not_count() -> None:
    began_s = 990.0
    found = progress(token=b"old", received=1, began_s=began_s)
    assert round(found.keys_per_second, -2) == 3_000
    assert round(found.left_s) == 10
    for later in (
        progress(token=b"old", received=0, began_s=began_s),
        progress(token=b"new", received=9, began_s=began_s),
    ):
        assert (later.keys_per_second, later.left_s) == (0, None)


def test_tool_says_that_the_source_has_sent_nothing_yet() -> None:
    seen = {"migration_state": "transfer", "migration_source": "redis:6379", "migration_keys": "30000"}
    assert "waiting until the source sends its keys" in summary(seen | {"migration_bytes": "0"})
    assert "30,000 keys" in summary(seen | {"migration_bytes": "1"})
