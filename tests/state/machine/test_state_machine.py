"""State machine: the same entries give the same state and the same replies on every replica."""

import gc
import logging
import random
import weakref
from typing import Any, Final

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ironkv.errors import CommandError, FatalError, NotInteger, WrongType
from ironkv.raft.configuration import Configuration
from ironkv.raft.messages import Entry, EntryKind
from ironkv.resp.replies import OK, encode
from ironkv.state.commands.registry import WRITE_HANDLERS
from ironkv.state.commands.table import find
from ironkv.state.keyspace.observers import KeyPrefixes, Observer
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.machine import entry_codec
from ironkv.state.machine.items import Deferred, KnownReply
from ironkv.state.machine.state_machine import PURGE_BEFORE_WRITES, PURGE_MAX, StateMachine
from ironkv.state.tables.feature_level import LEVEL, PROPORTIONAL_PURGE
from tests.state.keyspace.observing import observe
from tests.support.versions import new_machine


def words(text: str) -> list[bytes]:
    return text.encode().split()


def entry(index: int, stamp_ms: int, *items: str | int) -> Entry:
    program: list[entry_codec.Item] = [item if isinstance(item, int) else words(item) for item in items]
    return Entry(index, 1, EntryKind.BATCH, entry_codec.encode(stamp_ms, program))


def run(machine: StateMachine, stamp_ms: int, *items: str | int) -> list[Any]:
    program = [item if isinstance(item, int) else words(item) for item in items]
    return machine.run(machine.applied + 1, stamp_ms, program)


def state(machine: StateMachine) -> Any:
    keyspace = machine.keyspace
    return keyspace.stamp_ms, [
        (db.index, [[*slot.items()] for slot in db.values if slot], [[*d.items()] for d in db.deadlines if d])
        for db in keyspace.used()
    ]


def test_replies_keep_their_order_and_markers_select_databases() -> None:
    machine = new_machine()
    replies = run(machine, 1, "SET a 1", "INCR a", 3, "INCR a", 0, "APPEND a x", 3, "DEL a b")
    assert replies == [OK, 2, 1, 2, 1]
    assert machine.keyspace.database(0).string(b"a") == b"2x"
    assert machine.keyspace.database(3).string(b"a") is None


def test_deferred_replies_see_exactly_the_writes_before_them() -> None:
    machine = new_machine()
    seen = []

    def answer() -> str:
        seen.append(machine.keyspace.database(0).string(b"a"))
        return f"read{len(seen)}"

    read = Deferred([b"GET", b"a"], answer, reads=True)
    replies = machine.run(
        1, 1, [read, words("SET a 1"), read, 2, read, words("SET a x"), 0, words("SET a 2"), read]
    )
    assert seen == [None, b"1", b"1", b"2"]
    assert [reply for reply in replies if isinstance(reply, str)] == ["read1", "read2", "read3", "read4"]


def test_deferred_reply_in_the_log_is_refused() -> None:
    machine = new_machine()
    with pytest.raises(FatalError, match="a NoneType instead of a command"):
        machine.apply(Entry(1, 1, EntryKind.BATCH, entry_codec.encode(1, [None])))  # type: ignore[list-item]


def test_error_does_not_stop_later_commands_of_the_entry() -> None:
    machine = new_machine()
    replies = run(machine, 1, "SET a x", "INCR a", "SET b 1")
    assert isinstance(replies[1], CommandError)
    assert machine.keyspace.database(0).string(b"b") == b"1"


@pytest.mark.parametrize("indices", [(2,), (1, 3), (1, 1), (0,)], ids=str)
@pytest.mark.parametrize("kind", EntryKind)
def test_entry_that_does_not_follow_the_last_one_is_refused(
    indices: tuple[int, ...], kind: EntryKind
) -> None:
    machine = new_machine()
    data = {
        EntryKind.NOOP: b"",
        EntryKind.BATCH: entry_codec.encode(1, [[b"INCR", b"a"]]),
        EntryKind.CONFIG: Configuration(frozenset({"n1"})).encode(),
    }[kind]
    *well, bad = indices
    for index in well:
        machine.apply(Entry(index, 1, kind, data))
    with pytest.raises(FatalError, match="does not follow"):
        machine.apply(Entry(bad, 1, kind, data))


def test_failed_handler_leaves_the_same_state_on_all_replicas(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def half_done(db: Any, args: list[bytes], now_ms: int) -> None:
        db.set(args[1], b"half")
        raise ZeroDivisionError

    monkeypatch.setitem(WRITE_HANDLERS, b"INCR", half_done)
    one = new_machine()
    other = new_machine()
    with caplog.at_level(logging.CRITICAL, "ironkv.state.machine.state_machine"):
        first = [run(m, 5, "SET a 1", "INCR b", "APPEND a x") for m in (one, other)]
    assert [str(replies[1]) for replies in first] == ["ERR internal error, see the node's log"] * 2
    assert state(one) == state(other)
    assert one.keyspace.database(0).string(b"a") == b"1x"


@pytest.mark.parametrize("error", [MemoryError, RecursionError])
def test_errors_that_other_replicas_may_not_have_stop_the_node(
    monkeypatch: pytest.MonkeyPatch, error: type[Exception]
) -> None:
    def fails(*_: object) -> None:
        raise error

    monkeypatch.setitem(WRITE_HANDLERS, b"INCR", fails)
    with pytest.raises(FatalError, match="could not be applied"):
        run(new_machine(), 1, "INCR a")


def test_state_time_never_goes_back() -> None:
    machine = new_machine()
    run(machine, 1000, "SET a 1 PXAT 2000")
    run(machine, 500, "SET b 1 PX 100")
    assert machine.keyspace.stamp_ms == 1000
    assert machine.keyspace.database(0).deadline(b"b") == 1100
    run(machine, 2000, "SET c 1")
    assert machine.keyspace.database(0).string(b"a") is None


def test_key_that_expires_at_the_entry_timestamp_is_absent() -> None:
    machine = new_machine()
    run(machine, 1000, "SET a 1 PX 50")
    assert run(machine, 1049, "APPEND a x") == [2]
    assert run(machine, 1050, "APPEND a x", "DEL a") == [1, 1]


def test_each_entry_purges_a_limited_number_of_expired_keys() -> None:
    machine = new_machine()
    count = 2 * PURGE_MAX + 10
    run(machine, 1, *[f"SET k{n} v PX 10" for n in range(count)])
    held = []
    for stamp_ms in range(10_000, 10_004):
        machine.apply(entry(machine.applied + 1, stamp_ms))
        held.append(len(machine.keyspace.database(0)))
    assert held == [count - PURGE_MAX, 10, 0, 0]


def freed_by(items: list[Any], level: int = LEVEL, *, is_watched: bool = False) -> int:
    """Return how many of 2,000 expired keys an entry with these items frees."""
    machine = new_machine()
    keyspace = machine.keyspace
    keyspace.feature_level = level
    run(machine, 1, "SET a v EX 1000", "HSET h f 1 g 2", *[f"SET k{n} v PX 10" for n in range(2_000)])
    if is_watched:  # as on a node with subscribers, where SET takes another path
        keyspace.observers.add(Observer(), keys=KeyPrefixes({0: (b"",)}))
    machine.run(machine.applied + 1, 10_000, items)
    return keyspace.counters.expired


SETS: Final = [b"SET a v PX 50".split() for _ in range(100)]


@pytest.mark.parametrize("is_watched", [False, True])
@pytest.mark.parametrize(
    ("items", "ttls"),
    [
        ([b"SET a v".split()], 0),
        ([b"PEXPIRE missing 50".split()], 0),
        ([b"PEXPIRE a 50".split()], 1),
        (SETS, 100),
        ([[b"EXEC", 0, SETS]], 100),
        ([[b"EFFECTS", SETS]], 100),
        ([b"MSETEX 3 a 1 b 2 c 3 PX 50".split()], 3),
        ([b"HPEXPIRE h 50 FIELDS 3 f g missing".split()], 2),
        ([b"HSETEX new PX 50 FIELDS 2 f 1 g 2".split()], 2),
    ],
)
def test_an_entry_purges_in_proportion_to_the_ttls_that_it_sets(
    items: list[Any], ttls: int, is_watched: bool
) -> None:
    assert freed_by(items, is_watched=is_watched) == PURGE_BEFORE_WRITES + 2 * ttls


def test_the_reads_in_the_batch_of_a_leader_do_not_change_the_purge() -> None:
    """Followers find no item in this entry, or only the index of the database."""
    assert freed_by([3, KnownReply(None)]) == freed_by([3]) == freed_by([]) == PURGE_MAX


def test_every_entry_purges_alike_below_the_feature_level() -> None:
    assert freed_by(SETS, PROPORTIONAL_PURGE - 1) == freed_by([], PROPORTIONAL_PURGE - 1) == PURGE_MAX


def test_expired_keys_do_not_pile_up_without_empty_entries() -> None:
    machine = new_machine()
    for number in range(1, 10):
        effects = [[b"SET", b"%d:%d" % (number, n), b"v", b"PX", b"1"] for n in range(1_500)]
        machine.run(number, 2_000 * number, [[b"EFFECTS", effects]])
        assert len(machine.keyspace.database(0)) == 1_500


def test_expired_fields_do_not_pile_up_without_empty_entries() -> None:
    machine = new_machine()
    run(machine, 0, "HSET h lasting v")
    sizes = []
    for number in range(1, 10):
        pairs = " ".join(f"{number}:{n} v" for n in range(1_500))
        run(machine, 2_000 * number, f"HSETEX h PX 1 FIELDS 1500 {pairs}")
        sizes.append(machine.keyspace.settled_bytes())
        assert machine.keyspace.counters.expired_fields == 1_500 * (number - 1)
    assert sizes[-1] == sizes[1]


commands = st.sampled_from(
    [
        "SET {k} 1",
        "SET {k} 1 PX 700",
        "INCR {k}",
        "APPEND {k} x",
        "DEL {k}",
        "PEXPIRE {k} 900",
        "PERSIST {k}",
        "RENAME {k} a",
        "COPY {k} b",
        "SETRANGE {k} 5 y",
        "MSETNX {k} 1 c 2",
        "SWAPDB 0 1",
        "FLUSHDB",
    ]
)
some_items = st.lists(
    st.integers(0, 2) | st.builds(lambda c, k: c.format(k=k), commands, st.sampled_from("abcd")), max_size=12
)


@given(st.lists(st.tuples(st.integers(0, 3000), some_items), max_size=12))
def test_leader_and_replica_reach_the_same_state(log: list[tuple[int, list[str | int]]]) -> None:
    """The leader applies the clients' commands, and the replica applies the encoded entry."""
    leader = new_machine()
    replica = new_machine()
    stamp = 0
    for index, (later, items) in enumerate(log, 1):
        stamp += later
        run(leader, stamp, *items)
        replica.apply(entry(index, stamp, *items))
        assert state(leader) == state(replica)


def test_swapdb_affects_later_commands_of_the_entry() -> None:
    machine = new_machine()
    run(machine, 1, "SET a zero", 1, "SET a one", "SWAPDB 0 1", "APPEND a !", 0, "APPEND a ?")
    assert machine.keyspace.database(0).string(b"a") == b"one?"
    assert machine.keyspace.database(1).string(b"a") == b"zero!"


def test_error_reply_keeps_no_other_objects_in_memory() -> None:
    """The traceback refers to the frame, and the frame to the replies, which hold the error.

    Only a full garbage collection finds this cycle. An entry with one large value and one error would stay in
    memory.
    """

    class Program(list[Any]):
        pass

    machine = new_machine()
    machine.keyspace.database(0).set(b"list", [b"x"])  # type: ignore[arg-type]
    program = Program([words("SET a x"), words("INCR a"), words("APPEND list x")])
    gone = weakref.ref(program)
    gc.disable()
    try:
        replies = machine.run(1, 1, program)
        assert [type(reply) for reply in replies[1:]] == [NotInteger, WrongType]
        del program, replies
        assert gone() is None
    finally:
        gc.enable()


WORDS = [b"1", b"23", b"x", b"-7", b"y" * 70, b"1000000", b"z" * 900]


def in_a_row(rng: random.Random) -> list[list[bytes]]:
    """Return some calls of one command on one key, mostly plain ones."""
    name = rng.choice(
        (b"LPUSH", b"RPUSH", b"LPOP", b"RPOP", b"SADD", b"HSET", b"ZADD", b"MSET", b"SET", b"SETEX")
    )
    key = rng.choice((b"a", b"b"))
    if name == b"SET":
        return several_sets(rng)
    if name == b"SETEX":
        return several_sets_with_deadline(rng)
    if name == b"MSET":
        return several_strings(rng)
    if name == b"ZADD":
        return several_scores(rng, key)
    size = {b"HSET": 2, b"LPOP": 0, b"RPOP": 0}.get(name, 1)
    calls = [
        [name, key, *(rng.choice(WORDS) + b"%d" % rng.randrange(40) for _ in range(size))]
        for _ in range(rng.choice((1, 3, 5, 30, 600)))
    ]
    if rng.random() < 0.3:
        extra = {b"HSET": [b"f", b"v"], b"LPOP": [b"2"], b"RPOP": [b"0"]}.get(name, [b"w"])
        calls[rng.randrange(len(calls))] += extra
    return calls


def several_scores(rng: random.Random, key: bytes) -> list[list[bytes]]:
    """Return some calls of ZADD, mostly valid ones. Members repeat, some of them with an unchanged score."""
    scores = [b"0", b"-0", b"1", b"-2.5", b"7e2", b"inf"]
    if rng.random() < 0.2:
        scores += [b"NX", b"nan", b"x"]
    return [
        [b"ZADD", key, rng.choice(scores), rng.choice(WORDS[:4]) + b"%d" % rng.randrange(60)]
        + ([b"2", b"more"] if rng.random() < 0.01 else [])
        for _ in range(rng.choice((1, 3, 5, 30, 600)))
    ]


def several_sets(rng: random.Random) -> list[list[bytes]]:
    """Return some calls of SET, mostly plain ones, on keys with values of any type."""
    keys = [b"a", b"b", b"c", b"{a}d", *WORDS]
    options = ([b"NX"], [b"PX", b"2"], [b"KEEPTTL"], [b"GET"])
    return [
        [b"SET", rng.choice(keys), rng.choice(WORDS)] + (rng.choice(options) if rng.random() < 0.03 else [])
        for _ in range(rng.choice((1, 3, 5, 30)))
    ]


def several_sets_with_deadline(rng: random.Random) -> list[list[bytes]]:
    """Return some calls of SET, SETEX or PSETEX with times to live, from a millisecond to some days."""
    form = rng.choice((b"EX", b"PX", b"PXAT", b"SETEX", b"PSETEX"))
    keys = [b"a", b"b", b"c", b"{a}d", *WORDS]
    times = [b"1", b"2", b"9", b"300000", b"700000000"]
    calls = []
    for _ in range(rng.choice((1, 3, 5, 30, 600))):
        key = rng.choice(keys)
        value = rng.choice(WORDS)
        time = rng.choice(times[: rng.choice((1, 5))])
        calls.append(
            [form, key, time, value] if form.endswith(b"SETEX") else [b"SET", key, value, form, time]
        )
    if rng.random() < 0.2:
        calls[rng.randrange(len(calls))] = [b"SET", b"a", b"x", b"NX", b"GET"]
    return calls


def several_strings(rng: random.Random) -> list[list[bytes]]:
    """Return some calls of MSET, mostly valid ones with few keys."""
    calls = []
    for _ in range(rng.choice((1, 3, 5, 30))):
        words = [
            rng.choice((b"a", b"b", b"c", b"{a}d", *WORDS)) for _ in range(2 * rng.choice((1, 2, 10, 40)))
        ]
        calls.append([b"MSET", *words[rng.random() < 0.05 :]])
    return calls


@pytest.mark.parametrize("seed", range(40))
def test_bulk_and_single_execution_have_equal_results(seed: int) -> None:
    """Deferred replies between the commands make the leader apply them one by one.

    The follower has no deferred replies, so it applies equal writes as bulks.
    """
    rng = random.Random(seed)
    leader = new_machine()
    follower = new_machine()
    if seed % 2:
        observe(leader.keyspace, lambda database, event, key: None)
    for stamp_ms in range(1, 15):
        program: list[Any] = in_a_row(rng)
        for _ in range(rng.randrange(3)):
            program += rng.choice((
                in_a_row(rng),
                [[b"DEL", rng.choice((b"a", b"b"))]],
                [[b"PEXPIREAT", b"a", b"%d" % (stamp_ms + 2)]],
                [rng.randrange(2)],
                [[b"IRONKV", b"THRESHOLDS", b"list-max-listpack-size", rng.choice((b"2", b"-2"))]],
            ))  # fmt: skip
        program = [item for item in program if is_logged(item)]
        among = [each for item in program for each in (item, KnownReply("deferred"))]
        one_by_one = leader.run(stamp_ms, stamp_ms, among)
        replies = follower.run(stamp_ms, stamp_ms, program)
        told = [encode(reply, 2) for reply in one_by_one if reply != "deferred"]
        assert [encode(reply, 2) for reply in replies] == told
        assert digest_of_keyspace(leader.keyspace) == digest_of_keyspace(follower.keyspace)
        assert encodings(leader) == encodings(follower)
        assert days_of_expiry(leader) == days_of_expiry(follower)
        assert leader.keyspace.counters.changes == follower.keyspace.counters.changes
        assert leader.failures == follower.failures


def is_logged(item: Any) -> bool:
    """Return whether a leader would log this item."""
    try:
        row = find(item) if type(item) is list else None
        if row is not None and row.check is not None and len(item) != row.unchecked_size:
            row.check(item)
    except CommandError:
        return False
    return True


def days_of_expiry(machine: StateMachine) -> list[dict[bytes, Any]]:
    return [database.expiry_index.parts for database in machine.keyspace.used()]


def encodings(machine: StateMachine) -> list[bytes]:
    return [
        value.encoding()
        for database in machine.keyspace.used()
        for slot in database.values
        for value in slot.values()
        if type(value) is not bytes
    ]


def test_listener_is_notified_of_calls_in_bulk_execution() -> None:
    machine = new_machine()
    listened = []
    observe(machine.keyspace, lambda _, event, key: listened.append((event, key)))
    assert run(machine, 1, *["SADD s a"] * 5, *["RPOP l"] * 5) == [1, 0, 0, 0, 0, *[None] * 5]
    assert (b"sadd", b"s") in listened
