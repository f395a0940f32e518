"""CONFIG: settings under the names of Redis, and errors for those that cannot be changed."""

import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.config.parameters import ALIASES, OutputBufferLimits, Setting
from ironkv.config.redis_conf import line_of
from ironkv.config.settings import Settings
from ironkv.config.sources import load
from ironkv.config.validation import SECRETS, keys
from ironkv.node.ports import CERTIFICATES
from ironkv.state.commands.admin.config_parameters import PARAMETERS, Password, Threshold
from ironkv.state.tables.encoding_limits import EncodingLimits
from tests.features.session import Session
from tests.state.commands.oracle import Oracle
from tests.state.commands.wire import meaning


@pytest.fixture(autouse=True)
def _keep_the_process_unchanged(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(
        "ironkv.features.management.config.raise_open_files_limit", lambda wanted: min(wanted, 50_000)
    )
    level = logging.getLogger().level
    yield
    logging.getLogger().setLevel(level)


def pairs(flat: list[bytes]) -> dict[str, str]:
    return {name.decode(): value.decode() for name, value in zip(flat[::2], flat[1::2], strict=True)}


def get(session: Session, *patterns: str) -> dict[str, str]:
    return pairs(session.do(f"CONFIG GET {' '.join(patterns)}"))


# -- GET


def test_config_get_returns_what_redis_benchmark_needs(session: Session) -> None:
    assert get(session, "save") == {"save": ""}
    assert get(session, "appendonly") == {"appendonly": "yes"}


def test_config_get_accepts_several_names_and_patterns(session: Session) -> None:
    assert get(session, "maxclients") == {"maxclients": "10000"}
    assert get(session, "MaxClients") == {"MaxClients": "10000"}, "as it was asked for"
    assert get(session, "maxmemory-*") == {
        "maxmemory-clients": "0", "maxmemory-policy": "noeviction", "maxmemory-samples": "5"
    }  # fmt: skip
    assert get(session, "MAXM?MORY", "port", "nonsense") == {"maxmemory": "0", "port": "7000"}
    assert list(get(session, "*")) == [*PARAMETERS, *ALIASES]
    assert set(get(session, "*ziplist*")) == {alias for alias in ALIASES if "ziplist" in alias}
    session.client.proto = 3
    assert session.do("CONFIG GET timeout nonsense") == {b"timeout": b"0"}


def test_a_file_with_every_default_of_redis_is_accepted(oracle: Oracle, tmp_path: Path) -> None:
    theirs = pairs(meaning(oracle.ask([b"CONFIG", b"GET", b"*"])))
    file = tmp_path / "redis.conf"
    file.write_bytes(b"\n".join(line_of(name, value) for name, value in theirs.items()))
    assert "save" in load([str(file)], {}).ignored


def test_the_defaults_are_those_of_redis(session: Session, oracle: Oracle) -> None:
    ours = get(session, "*")
    theirs = pairs(meaning(oracle.ask([b"CONFIG", b"GET", b"*"])))
    same = {
        "client-query-buffer-limit", "databases", "maxclients", "maxmemory", "maxmemory-policy",
        "maxmemory-samples", "maxmemory-clients", "lfu-decay-time", "lfu-log-factor",
        "notify-keyspace-events", "proto-max-bulk-len", "replica-read-only", "requirepass", "tcp-keepalive",
        "timeout",
    }  # fmt: skip
    same |= {
        name for name in ours if name in theirs and ("-max-" in name or name.startswith(("list-", "stream-")))
    }
    assert "hash-max-listpack-entries" in same
    assert {name: ours[name] for name in same} == {name: theirs[name] for name in same}
    # The first are Valkey's, and the others belong to a module that this Redis lacks.
    named = {name for name in ours if "." not in name and not name.startswith(("commandlog-", "search-"))}
    assert named <= set(theirs), "no name that Redis does not know"


def test_encoding_limits_are_changed_through_the_log(session: Session) -> None:
    assert get(session, "hash-max-ziplist-entries") == {"hash-max-ziplist-entries": "512"}
    assert get(session, "set-max-listpack-*") == {
        "set-max-listpack-entries": "128",
        "set-max-listpack-value": "64",
    }
    index = session.node.keyspace.applied_index
    assert session.do("CONFIG SET zset-max-ziplist-value 1kb timeout 7 list-max-listpack-size -5") == b"OK"
    assert session.node.keyspace.applied_index == index + 1
    assert get(session, "timeout", "zset-max-listpack-value", "list-max-listpack-size") == {
        "timeout": "7", "zset-max-listpack-value": "1024", "list-max-listpack-size": "-5"
    }  # fmt: skip
    session.do("MULTI")
    session.do("CONFIG SET hash-max-listpack-entries 0")
    assert "in a transaction" in str(session.do("EXEC"))


@pytest.mark.parametrize(
    "line",
    [
        "hash-max-listpack-entries -1", "hash-max-listpack-entries x", "list-compress-depth -1",
        "list-max-listpack-size 2147483648", "hll-sparse-max-bytes x", "stream-node-max-entries -1",
    ],
)  # fmt: skip
def test_invalid_encoding_limits_are_rejected_as_in_redis(
    session: Session, oracle: Oracle, line: str
) -> None:
    args = [b"CONFIG", b"SET", *line.encode().split()]
    assert session.ask(args) == oracle.ask(args)
    assert session.node.keyspace.tables.encoding_limits == EncodingLimits()


def test_redirect_mode_is_shown_as_an_enabled_cluster(session: Session) -> None:
    wanted = ("cluster-enabled", "databases")
    assert get(session, *wanted) == {"cluster-enabled": "no", "databases": "16"}
    session.node.settings.server.on_follower_write = "redirect"
    session.node.settings.cluster.enabled = True
    assert get(session, *wanted) == {"cluster-enabled": "yes", "databases": "1"}


def test_config_get_shows_every_setting() -> None:
    shown = {each.key for each in PARAMETERS.values() if isinstance(each, Setting)} | {
        *OutputBufferLimits.PUBSUB
    }
    assert set(keys(Settings)) - shown == {"cluster.nodes", *SECRETS}


# -- SET


def test_config_set_changes_several_settings(session: Session) -> None:
    line = "CONFIG SET maxclients 100 TIMEOUT 30 tcp-keepalive 0 proto-max-bulk-len 1mb loglevel debug"
    assert session.do(line) == b"OK"
    settings = session.node.settings
    assert settings.limits.maxclients == 100
    assert (settings.server.timeout, settings.server.tcp_keepalive) == (30, 0)
    assert (settings.limits.proto_max_bulk_len, settings.log.level) == (1 << 20, "debug")
    assert logging.getLogger().level == logging.DEBUG
    assert get(session, "proto-max-bulk-len", "loglevel") == {
        "proto-max-bulk-len": "1048576",
        "loglevel": "debug",
    }


def test_maxclients_must_fit_the_limit_of_open_files(session: Session) -> None:
    assert session.do("CONFIG SET maxclients 60000").endswith("try with 50000")
    assert get(session, "maxclients") == {"maxclients": "10000"}


def test_limit_of_the_clients_memory_may_be_a_share_of_maxmemory(session: Session) -> None:
    session.do("CONFIG SET maxmemory 1000mb maxmemory-clients 3mb")
    assert get(session, "maxmemory-clients") == {"maxmemory-clients": f"{3 << 20}"}
    assert session.do("CONFIG SET maxmemory-clients 5%") == b"OK"
    assert get(session, "maxmemory-clients") == {"maxmemory-clients": f"{50 << 20}"}
    assert "percentage argument must be less or equal to 100" in session.do(
        "CONFIG SET maxmemory-clients 200%"
    )


def test_config_set_changes_all_settings_or_none(session: Session) -> None:
    for line in (
        "CONFIG SET maxclients 7 timeout x",
        "CONFIG SET maxclients 7 foo 1",
        "CONFIG SET maxclients 7 port 1",
    ):
        assert str(session.do(line)).startswith("ERR ")
    assert session.node.settings.limits.maxclients == 10_000
    assert not session.node.server.live_settings.changed


@pytest.mark.parametrize(
    ("shown", "level"),
    [("debug", "debug"), ("verbose", "info"), ("notice", "info"), ("WARNING", "warning")],
)
def test_log_levels_of_redis_are_translated(session: Session, shown: str, level: str) -> None:
    assert session.do(f"CONFIG SET loglevel {shown}") == b"OK"
    assert session.node.settings.log.level == level


def test_output_buffer_limits_can_be_set_for_each_class(session: Session) -> None:
    session.node.settings.change({"limits.client_output_buffer_limit": 0})
    args = [b"CONFIG", b"SET", b"client-output-buffer-limit", b"normal 1mb 0 0"]
    assert session.ask(args) == b"+OK\r\n"
    assert session.node.settings.limits.client_output_buffer_limit == 1 << 20
    pubsub = "slave 268435456 67108864 60 pubsub 33554432 8388608 60"
    assert get(session, "client-output-buffer-limit") == {
        "client-output-buffer-limit": f"normal 1048576 0 0 {pubsub}"
    }
    args[3] = b"Pubsub 2mb 64k 7 normal 0 0 0 replica 1gb 512mb 30"
    assert session.ask(args) == b"+OK\r\n"
    limits = session.node.settings.limits
    found = limits.pubsub_output_hard, limits.pubsub_output_soft, limits.pubsub_output_soft_s
    assert (found, limits.client_output_buffer_limit) == ((2 << 20, 64_000, 7), 0)


@pytest.mark.parametrize(
    "flags",
    ["", "KEA", "AKEmn", "K$", "xE", "g$lshzxetdK", "g$lshzxetdaK", "Eocn", "AEoc", "nmEtlK", "KKgg", "E"],
)
def test_event_classes_are_shown_as_in_redis(session: Session, oracle: Oracle, flags: str) -> None:
    wanted = [b"CONFIG", b"SET", b"notify-keyspace-events", flags.encode()]
    shown = [b"CONFIG", b"GET", b"notify-keyspace-events"]
    try:
        for args in (wanted, shown):
            assert session.ask(args) == oracle.ask(args)
    finally:
        oracle.ask([*wanted[:3], b""])


@pytest.mark.parametrize(
    "name",
    [
        "appendonly yes", "appendfsync always", "maxmemory 0", "maxmemory-policy noeviction",
        "stop-writes-on-bgsave-error no", "lua-time-limit 0",
    ],
)  # fmt: skip
def test_config_set_accepts_the_fixed_value_of_a_setting(session: Session, name: str) -> None:
    assert session.do(f"CONFIG SET {name}") == b"OK"


def test_config_set_accepts_the_present_value_of_every_setting(session: Session) -> None:
    """Tools copy settings by sending what CONFIG GET returns. Redis refuses only `Immutable` ones."""
    for name, value in get(session, "*").items():
        parameter = PARAMETERS[ALIASES.get(name, name)]
        if isinstance(parameter, Setting) and parameter.key in CERTIFICATES:
            continue  # a virtual node has no ports that could load them
        if not parameter.immutable and not isinstance(parameter, Threshold | Password):
            assert session.ask([b"CONFIG", b"SET", name.encode(), value.encode()]) == b"+OK\r\n", name


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("appendonly no", "(possibly related to argument 'appendonly') - can't set immutable config"),
        ("appendfsync everysec", "(possibly related to argument 'appendfsync') - can't set immutable config"),
        ("limits.maxmemory_policy_by_db 16␣allkeys-lru",
         "(possibly related to argument 'limits.maxmemory_policy_by_db') - argument must be pairs of a "
         "database (0 to 15) and its policy"),
        ("limits.maxmemory_policy_by_db 3␣oldest",
         "(possibly related to argument 'limits.maxmemory_policy_by_db') - each policy must be one of the "
         "following: volatile-lru, volatile-lfu, volatile-random, volatile-ttl, volatile-lrm, allkeys-lru, "
         "allkeys-lfu, allkeys-random, allkeys-lrm, noeviction"),
        ("save 60␣1", "(possibly related to argument 'save') - can't set immutable config"),
        ("notify-keyspace-events KEQ",
         "(possibly related to argument 'notify-keyspace-events') - Invalid event class character. "
         "Use 'Ag$lshzxeKEtmdnoca'."),
        ("port 7001", "(possibly related to argument 'port') - can't set immutable config"),
        ("raft.heartbeat_ms 60",
         "(possibly related to argument 'raft.heartbeat_ms') - can't set immutable config"),
        ("maxclients 0",
         "(possibly related to argument 'maxclients') - argument must be between 1 and 1000000 inclusive"),
        ("proto-max-bulk-len 1gb",
         "(possibly related to argument 'proto-max-bulk-len') - argument must be between 1048576 and "
         "536870912 inclusive"),
    ],
)  # fmt: skip
def test_some_config_set_errors_differ_from_those_of_redis(session: Session, line: str, text: str) -> None:
    assert session.do(f"CONFIG SET {line}") == f"ERR CONFIG SET failed {text}"


@pytest.mark.parametrize(
    "line",
    [
        "CONFIG", "CONFIG FOO", "CONFIG GET", "CONFIG SET maxclients", "CONFIG SET",
        "CONFIG SET maxclients 1 timeout",
        "CONFIG SET foo 1", "CONFIG SET timeout 1 foo 1", "CONFIG SET foo 1 bar 2", "CONFIG SET timeout x",
        "CONFIG SET timeout -1", "CONFIG SET timeout 1 timeout 2", "CONFIG SET timeout 99999999999",
        "CONFIG SET proto-max-bulk-len x", "CONFIG SET databases 3", "CONFIG SET databases 16",
        "CONFIG SET loglevel loud", "CONFIG RESETSTAT x", "CONFIG RESETSTAT", "CONFIG REWRITE",
        "CONFIG HELP x", "CONFIG SET maxmemory-policy oldest",
        "CONFIG SET databases 3 foo 1", "CONFIG SET maxclients abc", "CONFIG SET tcp-keepalive -5",
    ],
)  # fmt: skip
def test_config_commands_reply_as_in_redis(session: Session, oracle: Oracle, line: str) -> None:
    args = line.encode().split()
    assert session.ask(args) == oracle.ask(args)
    oracle.ask([b"CONFIG", b"SET", b"timeout", b"0"])


def test_resetstat_resets_the_counters(session: Session) -> None:
    session.do("GET missing")
    assert session.do("CONFIG RESETSTAT") == b"OK"
    assert session.node.server.statistics.commands_processed == session.node.keyspace.counters.misses == 0
