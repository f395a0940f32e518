"""COMMANDLOG: slow commands, large requests and large replies."""

import pytest

from tests.support.virtual_cluster import Maker

LARGE = 1 << 20
"""Default of the settings."""


def test_large_requests_and_replies_are_recorded(make_cluster: Maker) -> None:
    client = make_cluster().boot().elect().client()
    client.ask("CLIENT SETNAME me", "SET small 1", "GET small")
    assert client.ask("SET a " + "x" * (LARGE + 1)) == [b"OK"]
    assert len(client.ask("GET a")[0]) == LARGE + 1
    assert client.ask("PING", "GET a", "GET small")[2] == b"1"
    assert client.ask("COMMANDLOG LEN large-request", "COMMANDLOG LEN LARGE-REPLY") == [1, 2]
    ((number, _, size, args, _, name),) = client.ask("COMMANDLOG GET -1 large-request")[0]
    assert (number, size, name) == (0, LARGE + 5, b"me")
    assert args[:2] == [b"SET", b"a"]
    assert args[2].endswith(b"more bytes)")
    newest = client.ask("COMMANDLOG GET 1 large-reply")[0]
    assert [(each[0], each[2], each[3]) for each in newest] == [(1, LARGE + 1, [b"GET", b"a"])]
    assert client.ask("COMMANDLOG RESET large-reply", "COMMANDLOG LEN large-reply") == [b"OK", 0]


def test_limits_are_settings(make_cluster: Maker) -> None:
    client = make_cluster().boot().elect().client()
    value = "x" * 3_000
    for name, at_least in (("request", 3_000), ("reply", 2_000)):
        client.ask(f"CONFIG SET commandlog-{name}-larger-than {at_least} commandlog-large-{name}-max-len 3")
    client.ask(f"SET a {value}", "SET small 1", *["GET small", "GET a"] * 3, "PING")
    client.ask(*["GET a"] * 8)
    assert client.ask("COMMANDLOG LEN large-request", "COMMANDLOG LEN large-reply") == [1, 3]
    client.ask("COMMANDLOG RESET large-reply")
    client.ask("CONFIG GET *", "GET small", "INCR small")
    assert client.ask("COMMANDLOG GET -1 large-reply") == [[]], "the large reply of CONFIG is no reply of GET"
    client.ask("CONFIG SET commandlog-reply-larger-than -1", "COMMANDLOG RESET large-reply", "GET a")
    assert client.ask("COMMANDLOG LEN large-reply") == [0]


def test_large_replies_of_writes_are_recorded(make_cluster: Maker) -> None:
    client = make_cluster().boot().elect().client()
    client.ask("CONFIG SET commandlog-reply-larger-than 2000", "SET a " + "x" * 3_000)
    client.ask("GETEX a", "SET b 1", "GET a")
    client.ask("MULTI", "INCR n", "GETEX a", "EXEC")
    client.send("INCR n", "EVAL return(redis.call('getex',KEYS[1])) 1 a", "SET c 1", "GETDEL a")
    client.node.cluster.settle()
    client.take()
    logged = client.ask("COMMANDLOG GET -1 large-reply")[0]
    assert [entry[3][0] for entry in reversed(logged)] == [b"GETEX", b"GET", b"EXEC", b"EVAL", b"GETDEL"]
    assert all(3_000 <= entry[2] < 3_050 for entry in logged)


@pytest.mark.parametrize("name", ["ECHO", "PING"])
def test_large_reply_of_a_local_command_may_wait_behind_a_write(make_cluster: Maker, name: str) -> None:
    client = make_cluster(1).boot().elect().client()
    value = "x" * LARGE
    assert client.ask("SET a 1", f"{name} {value}") == [b"OK", value.encode()]
    assert client.ask("COMMANDLOG LEN large-reply") == [0]


def test_forwarded_large_reply_beside_a_refusal_names_its_own_request(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ironkv.features.memory.machine_memory.available_bytes", lambda _: 64 * LARGE)
    cluster = make_cluster(on_follower_write="forward").boot()
    leader = cluster.elect().client()
    leader.ask("SET large " + "x" * LARGE)
    replies = cluster.followers()[0].client().ask(f"SETRANGE a {100 * LARGE} x", "GETSET large 1")
    assert replies[0].startswith("-OOM")
    logged = [each[3] for each in leader.ask("COMMANDLOG GET -1 large-reply")[0]]
    assert logged == [[b"GETSET", b"large", b"1"]]


def test_type_slow_is_the_slow_log(make_cluster: Maker) -> None:
    client = make_cluster().boot().elect().client()
    client.ask("CONFIG SET slowlog-log-slower-than 0", "SET a 1", "CONFIG SET slowlog-log-slower-than -1")
    slow, logged = client.ask("SLOWLOG GET -1", "COMMANDLOG GET -1 slow")
    assert slow == logged != []


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("COMMANDLOG LEN fast", "type should be one of the following: slow, large-request, large-reply"),
        ("COMMANDLOG GET -2 slow", "count should be greater than or equal to -1"),
        ("COMMANDLOG GET 1", "wrong number of arguments for 'commandlog|get' command"),
    ],
)
def test_faults(make_cluster: Maker, line: str, error: str) -> None:
    assert make_cluster().boot().elect().client().ask(line) == [f"-ERR {error}"]


def test_lastsave_is_the_start_before_the_first_snapshot(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    client = cluster.elect().client()
    started = client.ask("LASTSAVE")[0]
    assert started > 1_700_000_000
    cluster.advance(5_000)
    assert client.ask("LASTSAVE") == [started]
    client.send("SET a 1", "SAVE")
    cluster.advance(1_000)
    assert client.take() == [b"OK", b"OK"]
    assert client.ask("LASTSAVE")[0] > started


def test_slow_log_spells_names_as_the_client_does(make_cluster: Maker) -> None:
    client = make_cluster().boot().elect().client()
    client.ask("CONFIG SET slowlog-log-slower-than 0")
    requests = ["sadd s 1 2", "SPOP s", "get a", "multi", "set a 1", "exec", *["incr n"] * 4, "IncrBy n 2"]
    for chunk in requests[:1], requests[1:2], requests[2:6], requests[6:10], requests[10:]:
        client.ask(*chunk)
    (logged,) = client.ask("SLOWLOG GET -1")
    expected = [request for request in requests if request != "exec"]
    assert sorted(b" ".join(entry[3]).decode() for entry in logged[:-1]) == sorted(expected)
    client.ask("acl setuser bob")
    assert client.ask("SLOWLOG GET 1")[0][0][3] == [b"acl", b"setuser", b"(redacted)"]


@pytest.mark.parametrize(
    ("blocked", "served"),
    [("BLPOP a b 0", "RPUSH a 1"), ("XREADGROUP GROUP g me BLOCK 0 STREAMS s >", "XADD s * f 1")],
)
def test_blocked_command_counts_once_and_when_it_is_served(
    make_cluster: Maker, blocked: str, served: str
) -> None:
    leader = make_cluster().boot().elect()
    client = leader.client()
    waiting = leader.client()
    client.ask("XGROUP CREATE s g $ MKSTREAM", "CONFIG SET slowlog-log-slower-than 0", "CONFIG RESETSTAT")
    name = blocked.split()[0]

    def logged() -> int:
        return sum(entry[3][0] == name.encode() for entry in client.ask("SLOWLOG GET -1")[0])

    waiting.send(blocked)
    leader.cluster.settle()
    assert logged() == 0
    assert f"cmdstat_{name.lower()}" not in client.ask("INFO commandstats")[0].decode()
    client.ask("SET b 1", "DEL b")
    client.ask(served)
    leader.cluster.settle()
    assert waiting.take()
    assert client.ask("SLOWLOG GET 1")[0][0][3][0] == name.encode(), (
        "it ran behind the command that served it"
    )
    assert logged() == 1
    assert f"cmdstat_{name.lower()}:calls=1," in client.ask("INFO commandstats")[0].decode()
    waiting.send(blocked)
    leader.cluster.settle()
    client.ask(f"CLIENT UNBLOCK {waiting.connection.id}")
    assert f"cmdstat_{name.lower()}:calls=2," in client.ask("INFO commandstats")[0].decode()


def test_write_with_wrong_arguments_is_a_call(make_cluster: Maker) -> None:
    client = make_cluster().boot().elect().client()
    client.ask("CONFIG RESETSTAT", "CONFIG SET slowlog-log-slower-than 0")
    client.ask("SET a b c")
    assert client.ask("SLOWLOG GET 1")[0][0][3] == [b"SET", b"a", b"b", b"c"]
    (info,) = client.ask("INFO commandstats")
    assert b"cmdstat_set:calls=1," in info
    assert b"rejected_calls=0,failed_calls=1\r\ncmdstat_slowlog" in info


def test_slow_removal_of_an_expired_key_is_a_latency_event(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster().boot()
    client = cluster.elect().client()
    client.ask("SADD a x", "CONFIG SET latency-monitor-threshold 1")
    cluster.clock.tick_ns = 2_000_000
    client.ask("PEXPIRE a 2000")
    cluster.advance(6_000)
    # All work is slow here, and so is each command. None runs in the second in which the key is removed.
    size, removals, commands = client.ask("DBSIZE", "LATENCY HISTORY expire-cycle", "LATENCY HISTORY command")
    assert size == 0
    assert removals
    assert not {at_s for at_s, _ in removals} & {at_s for at_s, _ in commands}


def test_request_with_wrong_arguments_is_rejected_once(make_cluster: Maker) -> None:
    """The server looks up a command several times if its name is in mixed case, or its user is restricted."""
    client = make_cluster(1).boot().elect().client()
    client.ask("CONFIG RESETSTAT", "Get", "ACL SETUSER u on nopass ~* +@all -ping", "AUTH u x", "GET")
    lines = client.ask("MULTI", "get", "DISCARD", "INFO commandstats")[-1].split(b"\r\n")
    (found,) = [line for line in lines if line.startswith(b"cmdstat_get:")]
    assert found.endswith(b",rejected_calls=3,failed_calls=0")


def test_journal_writes_are_latency_events_only_while_the_monitor_is_on(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = make_cluster(1).boot().elect()
    client = leader.client()
    group = leader.group
    monkeypatch.setattr(group.persistence.journal, "last_write_ms", 70.0)
    before = group.events.journal_written.callbacks
    client.ask("CONFIG SET latency-monitor-threshold 50")
    group.events.journal_written()
    assert [ms for _, ms in client.ask("LATENCY HISTORY aof-fsync-always")[0]] == [70]
    client.ask("CONFIG SET latency-monitor-threshold 0")
    assert group.events.journal_written.callbacks == before
