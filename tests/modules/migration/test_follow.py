"""State of a migration: which effects apply, who may write, and when keys expire."""

from types import SimpleNamespace

import pytest

from ironkv.cli.failure import Refused
from ironkv.errors import CommandError
from ironkv.modules.archive.cli.restore_steps import end_migration
from ironkv.modules.migration.commands import sealed_password, source_commands
from ironkv.modules.migration.commands.follow import SOURCE, EffectKind, parse_follow, seal_password
from ironkv.modules.migration.node.memory import PartWrites
from ironkv.modules.migration.state.migration import READ_ONLY, Phase
from ironkv.state.commands.admin.slowlog import without_secrets
from ironkv.state.commands.scripting.effects import as_redis_commands
from ironkv.state.keyspace import slot_codec
from tests.support.migration_links import NOW, TOKEN, Replica
from tests.support.values import fill, structures


@pytest.fixture
def replica() -> Replica:
    return Replica()


def test_part_of_the_stream_is_applied_once_and_in_order(replica: Replica) -> None:
    replica.follow()
    replica.stream(100, 120, "INCR a")
    replica.stream(100, 120, "INCR a")
    replica.stream(140, 160, "INCR a")
    assert replica.get(b"a") == b"1"
    replica.stream(120, 140, "INCR a")
    assert replica.get(b"a") == b"2"
    replica.source(EffectKind.COMMANDS, b"another!", 140, 160, 0, [[b"INCR", b"a"]])
    assert replica.get(b"a") == b"2", "it belongs to another transfer"


def test_transfer_that_begins_again_removes_what_was_left_over(replica: Replica) -> None:
    replica.run("IRONKV FOLLOW redis 6379")
    replica.source(EffectKind.BEGIN, 1, TOKEN)
    replica.source(EffectKind.KEYS, TOKEN, 0, [0, [b"a", 0, b"1", b"b", NOW - 1, b"2"]])
    replica.source(EffectKind.KEYS, TOKEN, 0, [0, [b"c", 0, b"1"]])
    assert sorted(replica.keyspace.database(0).keys()) == [b"a", b"b"]
    replica.source(EffectKind.BEGIN, 1, b"87654321")
    assert not len(replica.keyspace.database(0))
    replica.source(EffectKind.KEYS, TOKEN, 2, [0, [b"c", 0, b"1"]])
    assert not len(replica.keyspace.database(0))


@pytest.mark.parametrize("line", ["SET a 1", "XGROUP CREATE a b 0 MKSTREAM", "FLUSHALL", "FUNCTION FLUSH"])
def test_clients_cannot_write(replica: Replica, line: str) -> None:
    replica.follow()
    replica.stream(100, 120, "SET a theirs")
    replies = replica.run(*[line] * 5, [b"EXEC", 0, [0, [b"SET", b"a", b"1"]]])
    assert [str(reply) for reply in replies] == [READ_ONLY] * 6
    assert replica.get(b"a") == b"theirs"


def test_only_the_source_expires_keys(replica: Replica) -> None:
    replica.follow()
    replica.stream(100, 110, f"SET a 5 PXAT {NOW + 10}", f"SET b 5 PXAT {NOW - 10}")
    late = NOW + 60_000
    replica.stream(110, 120, "INCR a", "PERSIST b", now_ms=late)
    replica.keyspace.now_ms = late
    assert (replica.get(b"a"), replica.get(b"b")) == (b"6", b"5")
    assert replica.keyspace.due_from_ms() is None, "nothing is worth a tick"
    replica.stream(120, 130, "SET c 1", f"PEXPIREAT c {NOW}", now_ms=late)
    replica.stream(130, 140, "DEL a", now_ms=late)
    assert (replica.get(b"a"), replica.get(b"c")) == (None, b"1")
    replica.run("IRONKV FOLLOW NO ONE", now_ms=late)
    assert (replica.get(b"b"), replica.get(b"c")) == (b"5", None)


def test_command_that_fails_stops_the_migration_for_good(replica: Replica) -> None:
    replica.follow()
    replica.stream(100, 120, "SET a 1", "RPUSH a 1", "SET b 1")
    state = replica.keyspace.tables.migration
    assert state is not None
    assert state.phase is Phase.STOPPED
    assert "RPUSH after offset 100" in state.error
    replica.stream(100, 120, "SET c 1")
    assert (replica.get(b"b"), replica.get(b"c")) == (None, None)
    assert "not complete" in str(replica.run("IRONKV FOLLOW NO ONE")[0])
    replica.run("IRONKV FOLLOW NO ONE DISCARD")
    assert replica.keyspace.tables.migration is None
    assert replica.get(b"a") is None


def test_cluster_in_use_is_refused(replica: Replica) -> None:
    replica.run("SET a 1")
    assert "the cluster is in use" in str(replica.run("IRONKV FOLLOW redis 6379")[0])
    replica.run("DEL a")
    replica.run("IRONKV FOLLOW redis 6379", "SET a 1")
    replica.source(EffectKind.BEGIN, 4, TOKEN)
    state = replica.keyspace.tables.migration
    assert state is not None
    assert state.phase is Phase.STOPPED
    assert replica.get(b"a") == b"1", "a write that was acknowledged is never lost"


def test_new_password_is_accepted(replica: Replica) -> None:
    replica.follow()
    replica.run("IRONKV FOLLOW redis 6379 TLS AUTH me secret")
    state = replica.keyspace.tables.migration
    assert state is not None
    assert (state.user, state.password, state.tls, state.offset) == ("me", "secret", True, 100)
    assert "secret" not in repr(state)


@pytest.mark.parametrize(
    "line",
    [
        "a 0", "a x", "a 1 TLS x", "a 1 AUTH me", "NO ONE NOW", "a 1 AUTH me secret more",
        "a 1 SENTINELS m 0", "a 1 SENTINELS m -1 s:1", "a 1 SENTINELS m 0 s", "a 1 SENTINELS m 0 s:1,",
        "a 1 SENTINELS m 0 s:1 AUTH me", f"a 1 SENTINELS m 0 {'s:1,' * 16}s:1",
    ],
)  # fmt: skip
def test_malformed_requests(line: str) -> None:
    with pytest.raises(CommandError):
        parse_follow(f"IRONKV FOLLOW {line}".encode().split())


def test_snapshot_keeps_position_and_deadlines(replica: Replica) -> None:
    replica.follow()
    replica.stream(100, 120, f"SET a 1 PXAT {NOW - 5}")
    copy = slot_codec.reread(replica.keyspace)
    assert copy.tables.migration == replica.keyspace.tables.migration
    copy.advance(NOW)
    assert copy.database(0).find(b"a") == b"1"
    assert slot_codec.digest_of_keyspace(copy) == slot_codec.digest_of_keyspace(replica.keyspace)


def test_the_log_holds_a_sealed_password(replica: Replica) -> None:
    secret = b"the secret of the cluster"
    args = b"IRONKV FOLLOW redis 6379 TLS AUTH me source-password".split()
    seal_password(args, secret)
    logged = [*args]
    seal_password(args, secret)
    assert args == logged, "the leader checks a forwarded request again"
    assert b"source-password" not in b" ".join(args)
    replica.run(args)
    state = slot_codec.reread(replica.keyspace).tables.migration
    assert state is not None
    assert state.is_sealed
    password = sealed_password.unseal(state.password, [b"a newer secret", secret])
    assert (state.tls, state.user, password) == (True, "me", "source-password")
    with pytest.raises(ValueError, match="has changed"):
        sealed_password.unseal(state.password, [b"another secret"])


@pytest.mark.parametrize("source", ["", "AUTH me source-password", "TLS AUTH me source-password"])
def test_the_password_of_the_sentinels_is_sealed_and_resealed(replica: Replica, source: str) -> None:
    line = f"IRONKV FOLLOW redis 6379 {source} SENTINELS m 3 [::1]:1,b:2 AUTH you their-password"
    args = line.encode().split()
    seal_password(args, b"secret")
    assert b"-password" not in b" ".join(args)
    replica.run(args)
    replica.source(EffectKind.RESEAL, 1, args[-1], sealed_password.seal(b"their-password", b"newer"))
    replica.source(EffectKind.CONTACT, 1, 10_000)
    state = slot_codec.reread(replica.keyspace).tables.migration
    assert state is not None
    assert state == replica.keyspace.tables.migration
    assert state.lost_at_ms == NOW - 10_000
    assert state.sentinels is not None
    assert state.sentinels.endpoints() == [("::1", 1), ("b", 2)]
    assert sealed_password.unseal(state.sentinels.password, [b"newer"]) == "their-password"


def test_late_failover_does_not_undo_the_operator(replica: Replica) -> None:
    replica.run("IRONKV FOLLOW named 1 SENTINELS m 3 s:1")
    replica.source(EffectKind.FAILOVER, 1, b"earlier:1", b"late", 1, 9)
    assert replica.keyspace.tables.migration is not None
    assert replica.keyspace.tables.migration.address == "named:1"


def test_secrets_are_not_shown() -> None:
    args = b"ironkv follow redis 6379 AUTH me secret".split()
    assert without_secrets(args) == [*args[:4], *[b"(redacted)"] * 3]


def test_log_can_be_shown_as_redis_commands() -> None:
    items = [
        [SOURCE, int(EffectKind.BEGIN), 1, TOKEN],
        [SOURCE, int(EffectKind.KEYS), TOKEN, 0, [2, [b"a", 0, b"1", b"b", 5, b"2", b"c", 0, [b"x"]]]],
        [SOURCE, int(EffectKind.COMMANDS), TOKEN, 0, 9, 0, [3, [b"DEL", b"a"]]],
        [SOURCE, int(EffectKind.STOP), 1, b"why"],
    ]
    assert list(as_redis_commands(items)) == [
        [b"FLUSHALL"], 2, [b"SET", b"a", b"1"], [b"SET", b"b", b"2", b"PXAT", b"5"],
        [b"RESTORE", b"c", b"0", b"x", b"REPLACE", b"ABSTTL"], 3, [b"DEL", b"a"],
    ]  # fmt: skip


def test_fields_whose_deadline_has_passed_stay_until_the_source_deletes_them(replica: Replica) -> None:
    """The stream may arrive late: a deadline that has passed here may have been changed at the source."""
    replica.follow()
    set_late = f"HPEXPIREAT h {NOW + 1000} FIELDS 1 f"
    replica.stream(100, 200, "HSET h f 1", set_late, "HPERSIST h FIELDS 1 f", now_ms=NOW + 5000)
    replica.stream(200, 300, "RENAME h i", f"HPEXPIREAT i {NOW} FIELDS 1 f", now_ms=NOW + 5000)
    assert replica.keyspace.tables.migration is not None
    assert replica.keyspace.tables.migration.phase is Phase.FOLLOWING
    replica.keyspace.now_ms = NOW + 5000  # as in a read
    found = replica.get(b"i")
    assert (len(found), found.pairs()) == (1, {b"f": b"1"})


def test_keys_that_have_expired_here_do_not_count(replica: Replica) -> None:
    replica.run("SET k v PX 100")
    replica.run("IRONKV FOLLOW redis 6379", now_ms=NOW + 200)
    assert replica.keyspace.tables.migration is not None
    replica.source(EffectKind.BEGIN, replica.keyspace.tables.migration.number, TOKEN, now_ms=NOW + 300)
    assert replica.keyspace.tables.migration.phase is Phase.TRANSFER


@pytest.mark.parametrize(("error", "fits"), [(KeyError, True), (MemoryError, False)])
def test_exception_in_the_trial_of_a_part_stops_no_node(
    monkeypatch: pytest.MonkeyPatch, error: type[Exception], fits: bool
) -> None:
    def fail(*arguments: object) -> None:
        raise error

    monkeypatch.setattr(source_commands, "apply", fail)
    room = SimpleNamespace(fits=lambda *_: True, process_bytes=lambda: 0)
    for name in (b"APPEND", b"SET"):
        assert (
            PartWrites([[name, b"k", b"x"]], 0, 100).dry_run(Replica().keyspace, room, lambda cost: True)
            is fits
        )


def test_a_restore_ends_a_migration_that_has_stopped_unless_keys_are_missing() -> None:
    complete = Replica()
    complete.follow()
    incomplete = Replica()
    incomplete.run("IRONKV FOLLOW redis 6379")
    for replica in (complete, incomplete):
        assert replica.keyspace.tables.migration is not None
        replica.source(EffectKind.STOP, replica.keyspace.tables.migration.number, b"unknown command")
    end_migration(complete.keyspace, "restore")
    assert complete.keyspace.upstream is None
    with pytest.raises(Refused, match="still copying"):
        end_migration(incomplete.keyspace, "restore")


def test_the_budget_for_unpacked_values_holds_within_one_part() -> None:
    replica = Replica()
    keyspace = replica.keyspace
    keyspace.unpacked_budget = 0
    replica.follow()
    replica.stream(100, 200, *(fill("RPUSH", f"k{number}") for number in range(9)))
    keyspace.pack_oldest()
    peaks = []
    keyspace.add_capture(lambda values: peaks.append(structures(keyspace)))
    replica.stream(200, 300, *(f"LPOP k{number}" for number in range(9)))
    assert peaks == [0] * 9
