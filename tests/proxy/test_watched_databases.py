"""A watch that goes through a failover tells the databases apart."""

import pytest

from tests.support.virtual_proxy import Application, VirtualProxy


def runs_after_failover(proxy: VirtualProxy, app: Application) -> bool:
    proxy.fail_over()
    return app.ask("MULTI", "INCR n", "EXEC")[-1] is not None


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("writes", "is_changed"),
    [
        ("SET k v", False),
        ("SELECT 2; DEL k", False),
        ("SELECT 2; FLUSHDB", False),
        ("SWAPDB 0 2", False),
        ("SELECT 2; MOVE k 3", False),
        ("SELECT 2; COPY k k DB 3", False),
        ("SELECT 1; MULTI; SET other v; SELECT 2; SET k v; EXEC", False),
        ("SELECT 1; EVAL redis.call('select',2)redis.call('set','k','v') 0", False),
        ("SELECT 1; SET other v; SELECT 0; SET k v", False),
        ("SELECT 1; SET k v; DEL k", True),
        ("SELECT 1; SET k v; FLUSHDB", True),
        ("SWAPDB 2 1", True),
        ("SELECT 2; MOVE k 1", True),
        ("SELECT 2; COPY k k DB 1", True),
        ("MULTI; SET other v; SELECT 1; SET k v; EXEC", True),
        ("EVAL redis.call('select',1)redis.call('set','k','v') 0", True),
        ("SELECT 1; EVAL redis.call('select',2)redis.call('set','k','v') 0; SET k v", True),
    ],
)
def test_only_a_write_in_its_database_fails_a_watch(
    proxy: VirtualProxy, app: Application, writes: str, is_changed: bool
) -> None:
    app.ask("SELECT 2", "SET k v", "SELECT 1", "WATCH k")
    proxy.client().ask(*writes.split("; "))
    assert runs_after_failover(proxy, app) != is_changed


@pytest.mark.parametrize(
    ("database", "key", "is_changed"),
    [(0, "k", True), (1, "l", True), (0, "l", False), (1, "k", False), (2, "k", False)],
)
def test_a_watch_stays_in_its_database_after_select(
    proxy: VirtualProxy, app: Application, database: int, key: str, is_changed: bool
) -> None:
    app.ask("WATCH k", "SELECT 1", "WATCH l", "SELECT 2")
    proxy.client().ask(f"SELECT {database}", f"SET {key} v")
    assert runs_after_failover(proxy, app) != is_changed
    assert proxy.client().ask("SELECT 2", "EXISTS n")[-1] == (not is_changed)
