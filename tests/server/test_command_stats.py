"""Command statistics: which times are measured, which are shares, and which commands the slow log names."""

from collections.abc import Callable

import pytest

from ironkv.replication.writes.batch import Batch
from ironkv.server.command_stats import CommandStats
from ironkv.state.commands.command_usage import CommandUsage
from ironkv.state.commands.table import TABLE
from ironkv.system import clock
from tests.support.virtual_cluster import Client, Maker

MS = 1_000_000


def slowed(handler: Callable[..., object], ns: int) -> Callable[..., object]:
    def slow_handler(*args: object) -> object:
        clock.sleep(ns / 1e9)
        return handler(*args)

    return slow_handler


@pytest.fixture
def client(make_cluster: Maker) -> Client:
    client = make_cluster(1).boot().elect().client()
    client.node.cluster.clock.stop_stopwatch()
    client.ask("CONFIG RESETSTAT", "SLOWLOG RESET")
    return client


@pytest.fixture
def stats(client: Client) -> CommandStats:
    return client.node.server.command_stats


def counted(usage: CommandUsage) -> tuple[int, int, int]:
    return usage.count, usage.shared, usage.ns


def slow(stats: CommandStats) -> list[bytes]:
    return [entry.args[0] for entry in stats.slow_log.entries]


def apply(client: Client, ns: int, *lines: str) -> None:
    """Report that a batch of these writes was applied in `ns` nanoseconds."""
    batch = Batch()
    batch.items += [line.encode().split() for line in lines]
    batch.expect_replies(client.connection, len(lines))
    batch.replies = [1] * len(lines)
    client.node.group.events.batch_applied(batch, ns, False)


def test_reads_and_local_commands_are_timed_one_by_one(
    client: Client, stats: CommandStats, monkeypatch: pytest.MonkeyPatch
) -> None:
    strlen = TABLE[b"STRLEN"]
    handlers = client.node.server.loop.handlers
    monkeypatch.setattr(strlen, "handler", slowed(strlen.handler, 40 * MS))
    monkeypatch.setitem(handlers, "ECHO", slowed(handlers["ECHO"], 20 * MS))
    client.ask("GET a", "STRLEN a", "PING", "ECHO x", "GET b")
    assert counted(TABLE[b"GET"].usage) == (2, 0, 0)
    assert counted(strlen.usage) == (1, 0, 40 * MS)
    assert counted(TABLE[b"ECHO"].usage) == (1, 0, 20 * MS)
    assert [(entry.args[0], entry.amount) for entry in stats.slow_log.entries] == [
        (b"ECHO", 20_000),
        (b"STRLEN", 40_000),
    ]
    assert stats.slow_log.entries[0].address == client.connection.address


def test_light_writes_of_a_batch_get_shares_and_a_single_one_is_measured(client: Client) -> None:
    usage = TABLE[b"INCR"].usage
    apply(client, 3_000, "INCR a")
    assert counted(usage) == (1, 0, 3_000)
    apply(client, 9_000, "INCR a", "INCR b", "DECR c")
    assert counted(usage) == (3, 2, 9_000)
    usage.clear()
    assert usage.shared == 0


def test_slow_log_lists_the_light_writes_of_a_slow_batch(client: Client, stats: CommandStats) -> None:
    """Each of them may have been the slow one."""
    apply(client, 50 * MS, "INCR a", "SET b 1", "DECR c")
    (entry,) = stats.slow_log.entries
    assert (entry.args, entry.amount) == ([b"(one of 3)", b"INCR a", b"SET b", b"DECR c"], 50_000)
    apply(client, 50 * MS, "INCR a")
    assert slow(stats)[0] == b"INCR", "the only one that can have been slow"


def test_slow_log_takes_no_long_batch_of_fast_writes(client: Client, stats: CommandStats) -> None:
    apply(client, 20 * MS, *["INCR a", "DECR b"] * 1000)
    assert slow(stats) == []


def test_slow_log_names_the_write_with_nearly_all_arguments(client: Client, stats: CommandStats) -> None:
    apply(client, 50 * MS, "INCR a", "RPUSH l " + "x " * 500, "DECR b")
    assert slow(stats) == [b"RPUSH"]
    assert stats.slow_log.entries[0].amount == 50_000


def test_slow_log_hides_secrets_and_names_of_users(client: Client, stats: CommandStats) -> None:
    client.ask("CONFIG SET slowlog-log-slower-than 0", "AUTH hidden", "CONFIG SET masterauth hidden")
    client.ask("acl setuser bob >hidden")
    assert len(stats.slow_log.entries) == 4
    assert not [entry for entry in stats.slow_log.entries if b"hidden" in b" ".join(entry.args)]
    assert stats.slow_log.entries[0].args == [b"acl", b"setuser", b"(redacted)", b"(redacted)"]


def test_threshold_zero_takes_every_command(client: Client, stats: CommandStats) -> None:
    client.ask("CONFIG SET slowlog-log-slower-than 0", "GET a", "STRLEN b")
    apply(client, 4_000, "INCR a", "DECR b")
    assert slow(stats) == [b"DECR", b"INCR", b"STRLEN", b"GET", b"CONFIG"]
