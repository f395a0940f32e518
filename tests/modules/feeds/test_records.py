"""Rules and records, on a state machine without a node. The numbered traps are those of DESIGN.md."""

from collections.abc import Sequence
from typing import Any

import pytest

from ironkv.errors import CommandError
from ironkv.modules.feeds.machine import change_recorder
from ironkv.modules.shards.cli.one_shard import keep_slots
from ironkv.resp.replies import OK
from ironkv.state.commands.table import find
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.observers import EVERY_KEY, Cause, Observer
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.slots import slot_of
from ironkv.state.tables.feature_level import LEVEL
from ironkv.state.types.packing import PackedValue
from ironkv.state.types.stream_blocks import id_text
from tests.modules.feeds.copies import EntryByEntry, records_after

NOW_MS = 1_800_000_000_000 >> 10 << 10
"""The beginning of a bucket of the expiry index."""
RULE = "CHANGEFEED CREATE feed PREFIX k MAXLEN 100 VALUES 20"


def words(line: str) -> list[bytes]:
    return [b"" if word == b"''" else word for word in line.encode().split()]


def transaction(*lines: str | int) -> list[Any]:
    return [b"EXEC", 0, [line if isinstance(line, int) else words(line) for line in lines]]


class Replica:
    """A state machine, whose copies from the feeds are compared with its keys after each entry."""

    def __init__(self, *rules: str) -> None:
        self.machine = StateMachine()
        self.keyspace = self.machine.keyspace
        self.keyspace.feature_level = LEVEL
        self.now_ms = NOW_MS
        self._copies = EntryByEntry(self.keyspace)
        self._read: dict[bytes, bytes] = {}
        for rule in rules:
            assert self.entry(rule) == [OK]

    def entry(self, *items: str | int | list[Any], after_ms: int = 0) -> list[Any]:
        """Apply one entry, and return its replies. An error is its text."""
        self.now_ms += after_ms
        parsed = [words(item) if isinstance(item, str) else item for item in items]
        replies = self.machine.run(self.machine.applied + 1, self.now_ms, parsed)
        self._copies.check()
        return [str(reply) if isinstance(reply, CommandError) else reply for reply in replies]

    def read(self, line: str) -> Any:
        args = words(line)
        return find(args).handler(self.keyspace.database(0), args, self.now_ms)

    def news(self, stream: bytes = b"feed", db: int = 0) -> list[str]:
        """Return the records since the last call, each as `key type events [value] [deadline] left`."""
        records = records_after(self.keyspace.database(db), stream, self._read.get(stream, b"0-0"))
        lines = []
        for record in records:
            self._read[stream] = record.id
            value = record.value
            if isinstance(value, dict):
                value = b",".join(map(b"=".join, value.items()))
            parts = [record.key, record.type, b"+".join(record.events)]
            parts += [] if value is None else [b"<%b>" % value]
            parts += [] if record.deadline_ms is None else [b"@%d" % (record.deadline_ms - NOW_MS)]
            lines.append(b" ".join([*parts, b"%d" % record.left]).decode().strip())
        return lines

    def chain(self) -> list[tuple[bytes, bytes]]:
        """Return (prev, id) of all records in the stream `feed`."""
        return [(each.prev, each.id) for each in records_after(self.keyspace.database(0), b"feed", b"0-0")]

    @property
    def last_id(self) -> bytes:
        return id_text(self.keyspace.tables.change_feeds.by_stream[0, b"feed"].last_id)

    @property
    def digest(self) -> bytes:
        return slot_codec.digest_of_keyspace(self.keyspace)


@pytest.fixture
def replica() -> Replica:
    return Replica(RULE)


# -- rules


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("", "wrong number of arguments"),
        ("MAXLEN 5", "needs a PREFIX"),
        ("PREFIX a", "needs MAXLEN"),
        ("PREFIX a MAXLEN", "syntax error"),
        ("PREFIX a MAXLEN 0", "MAXLEN must be a positive integer"),
        ("PREFIX a MAXLEN ~ 5", "MAXLEN must be a positive integer"),
        ("PREFIX a MAXLEN 5 MAXLEN 5", "syntax error"),
        ("PREFIX a b MAXLEN 5", "syntax error"),
        ("PREFIX a MAXLEN 5 VALUES 65537", "VALUES must be a number of bytes from 0 to 65536"),
        ("PREFIX a MAXLEN 5 VALUES -1", "VALUES must be"),
        ("PREFIX a MAXLEN 5 EVENTS", "syntax error"),
        ("PREFIX a MAXLEN 5 EVENTS set expird", "no record has the event 'expird'"),
        ("PREFIX a MAXLEN 5 EVENTS new", "no record has the event 'new'"),
        (f"PREFIX {'a' * 1025} MAXLEN 5", "at most 1024 bytes"),
        (f"MAXLEN 5 {' '.join(f'PREFIX {n}' for n in range(33))}", "at most 32 prefixes"),
    ],
    ids=lambda text: text[:40],
)
def test_an_invalid_rule_is_refused_before_the_log(options: str, error: str) -> None:
    args = words(f"CHANGEFEED CREATE feed {options}")
    with pytest.raises(CommandError, match=error):
        find(args).verify(args, Replica().keyspace)


def test_rules_are_created_listed_and_dropped() -> None:
    replica = Replica("CHANGEFEED CREATE feed events DEL set PREFIX b MAXLEN 5 prefix a PREFIX b")
    digest = replica.digest
    assert replica.entry("CHANGEFEED CREATE feed PREFIX a PREFIX b MAXLEN 5 VALUES 0 EVENTS set del") == [OK]
    assert replica.digest == digest
    assert "has a different rule" in replica.entry("CHANGEFEED CREATE feed PREFIX a MAXLEN 5")[0]
    assert replica.read("CHANGEFEED LIST") == [
        {
            b"stream": b"feed", b"db": 0, b"prefixes": [b"a", b"b"], b"maxlen": 5, b"values": 0,
            b"events": [b"del", b"set"], b"last-id": b"%d-0" % (NOW_MS + 1), b"missed-by-groups": 0,
        }
    ]  # fmt: skip
    assert replica.entry(1, "CHANGEFEED DROP feed") == [0]
    assert replica.entry("SET a 1", "CHANGEFEED DROP feed") == [OK, 1]
    replica.entry("SET a 2")
    assert replica.news() == ["a string set 0"]
    assert replica.read("CHANGEFEED LIST") == []
    assert not replica.keyspace.observers.want_keys


def test_there_are_at_most_16_rules_and_each_needs_a_stream() -> None:
    replica = Replica()
    assert replica.entry("SET feed x", RULE)[1].startswith("WRONGTYPE")
    replies = [replica.entry(f"CHANGEFEED CREATE f{number} PREFIX k MAXLEN 1")[0] for number in range(17)]
    assert replies == [*[OK] * 16, "ERR there are 16 change feeds already, which is the maximum"]


def test_a_restored_shard_loses_the_rules_of_slots_that_another_shard_gets() -> None:
    replica = Replica(*(f"CHANGEFEED CREATE {tag}feed PREFIX {tag}k MAXLEN 9" for tag in ("{a}", "{b}")))
    keep_slots(replica.keyspace, 1 << slot_of(b"a"))
    assert [each[b"stream"] for each in replica.read("CHANGEFEED LIST")] == [b"{a}feed"]


def test_swapdb_and_a_migration_are_refused(replica: Replica) -> None:
    refusal = "ERR SWAPDB is not allowed while database 0 has a change feed"
    assert replica.entry("SWAPDB 0 1", "SWAPDB 1 0", "SWAPDB 1 2") == [refusal, refusal, OK]
    assert "it has change feeds" in replica.entry("IRONKV FOLLOW redis 6379")[0]
    following = Replica()
    assert following.entry("IRONKV FOLLOW redis 6379") == [OK]
    assert following.entry(RULE)[0].startswith("READONLY")


# -- records


def test_a_record_has_the_documented_fields(replica: Replica) -> None:
    replica.entry("SET k1 v PX 5000", "SET other v", "HSET k2 key 1 left 2", after_ms=1)
    first, second = (b"%d-%d" % (NOW_MS + 1, number) for number in (1, 2))
    assert replica.read("XRANGE feed - +") == [
        [
            first,
            [
                b"key", b"k1", b"type", b"string", b"events", b"set expire",
                b"deadline", b"%d" % (NOW_MS + 5_001), b"value", b"v", b"left", b"0",
                b"prev", b"%d-0" % (NOW_MS + 1),
            ],
        ],
        [
            second,
            [
                b"key", b"k2", b"type", b"hash", b"events", b"hset", b".key", b"1", b".left", b"2",
                b"left", b"0", b"prev", first,
            ],
        ],
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("lines", "records"),
    [
        (["SET k ''", "SET k v NX"], ["k string set <> 0"]),
        ([f"SET k {'x' * 20}", "APPEND k x"], [f"k string set <{'x' * 20}> 0", "k string append 0"]),
        (["HSET k a 1", f"HSET k b {'x' * 18}"], ["k hash hset <a=1> 0", "k hash hset 0"]),
        (["RPUSH k a", "LPOP k"], ["k list rpush 0", "k none lpop+del 0"]),
        (["SADD k1 a", "ZADD k2 1 a"], ["k1 set sadd 0", "k2 zset zadd 0"]),
        (["XADD k * a b"], ["k stream xadd 0"]),
        (["JSON.SET k $ [1]"], ["k ReJSON-RL json.set <[1]> 0"]),
        ([f"JSON.SET k $ [{'1,' * 9}1]"], ["k ReJSON-RL json.set 0"]),
        (["MSET k1 a other b k2 c k1 d"], ["k1 string set <d> 1", "k2 string set <c> 0"]),
        (["SET a v", "RENAME a k", "RENAME k a"], ["k string rename_to <v> 0", "k none rename_from 0"]),
        (["HSET a f v", "COPY a k", "MOVE k 1"], ["k hash copy_to <f=v> 0", "k none move_from 0"]),
        ([1, "SET k v", "MOVE k 0"], ["k string move_to <v> 0"]),
        (["SET k v", "PEXPIRE k 0"], ["k string set <v> 0", "k none del 0"]),
        ([f"SET k{n} v" for n in range(5)], [f"k{n} string set <v> 0" for n in range(5)]),
    ],
)  # fmt: skip
def test_a_record_describes_the_key_after_its_command(
    replica: Replica, lines: Sequence[str], records: Sequence[str]
) -> None:
    replica.entry(*lines)
    assert replica.news() == records


@pytest.mark.parametrize("key", ["k", "other\0k"])
def test_a_long_bulk_is_searched_for_matching_keys(replica: Replica, key: str) -> None:
    others = [f"SET other{number} v" for number in range(20)]
    replica.entry(f"SET {key} v", *others)
    replica.entry(*others, f"SET {key} v")
    assert len(replica.news()) == (2 if key == "k" else 0)


def test_a_hash_with_very_many_fields_has_no_value() -> None:
    replica = Replica("CHANGEFEED CREATE feed PREFIX k MAXLEN 9 VALUES 65536")
    replica.entry("HSET k " + " ".join(f"{n} v" for n in range(1_024)), "HSET k more v")
    assert ["=" in line for line in replica.news()] == [True, False]


def test_a_transaction_and_a_script_give_one_record_for_each_key(replica: Replica) -> None:
    lines = ["INCR k1", "SET k2 a", "INCR k1", "DEL k2", "SET other b", "PEXPIRE k1 9"]
    replica.entry(transaction(*lines), [b"EFFECTS", [0, *map(words, lines)]])
    assert replica.news() == [
        "k1 string incrby+expire <2> @9 1", "k2 none set+del 0",
        "k1 string incrby+expire <4> @9 1", "k2 none set+del 0",
    ]  # fmt: skip


def test_events_select_the_records_and_left_counts_only_these() -> None:
    replica = Replica(f"{RULE} EVENTS del expired")
    replica.entry("SET k0 v PX 1", transaction("SET k1 a", "SET k2 b", "DEL k1", "SET k3 c"))
    replica.entry(after_ms=2_000)
    assert replica.news() == ["k1 none set+del 0", "k0 none expired <v> @1 0"]


def test_each_rule_has_its_own_records_and_none_of_any_stream() -> None:
    replica = Replica("CHANGEFEED CREATE feed PREFIX '' MAXLEN 9", "CHANGEFEED CREATE f2 PREFIX f MAXLEN 9")
    replica.entry(2, "CHANGEFEED CREATE feed PREFIX '' MAXLEN 9")
    replica.news()
    replica.entry("MSET a 1 f 2", "XADD f2 * own entry", "XTRIM feed MAXLEN 0")
    assert replica.news() == ["a string set 1", "f string set 0"]
    assert replica.news(b"f2") == ["f string set 0"]
    assert len(replica.keyspace.database(2).look_at(b"feed")) == 0


# -- expiry, eviction and flushes


@pytest.mark.parametrize("after_ms", [10, 2_000], ids=["overwritten", "purged"])
@pytest.mark.parametrize(
    ("write", "record"),
    [
        ("SET k new", ["k string set <new> 0"]),
        ("SET k new PXAT 9000000000000", [f"k string set+expire <new> @{9_000_000_000_000 - NOW_MS} 0"]),
        ("APPEND k new", ["k string append <new> 0"]),
        ("RPUSH k new", ["k list rpush 0"]),
        ("DEL k", []),
    ],
)
def test_trap_2_an_expiry_comes_first_and_has_the_old_value(
    replica: Replica, after_ms: int, write: str, record: list[str]
) -> None:
    replica.entry("SET k old PX 5")
    replica.news()
    replica.entry(transaction(write), after_ms=after_ms)
    replica.entry(after_ms=2_000)
    assert replica.news() == ["k none expired <old> @5 0", *record]


def test_expired_fields_give_a_record_and_are_not_part_of_the_last_value(replica: Replica) -> None:
    for key in ("k1", "k2"):
        replica.entry(f"HSET {key} a 1 b 2", f"HPEXPIRE {key} 5 FIELDS 1 a")
    replica.entry("PEXPIRE k1 9")
    replica.news()
    replica.entry(after_ms=2_000)
    assert replica.news() == ["k1 none expired <b=2> @9 0", "k2 hash hexpired <b=2> 0"]


def test_fields_that_are_purged_together_give_one_record(replica: Replica) -> None:
    fields = [f"f{number}" for number in range(100)]
    replica.entry(f"HSET k a 1 {' v '.join(fields)} v", f"HPEXPIRE k 5 FIELDS 100 {' '.join(fields)}")
    replica.news()
    replica.entry(after_ms=2_000)
    assert replica.news() == ["k hash hexpired <a=1> 0"]


def test_trap_7_a_purge_ends_early_if_its_records_are_costly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_recorder, "RECORD_NS", 0)
    monkeypatch.setattr(change_recorder, "PURGE_WORK_NS", 1_000_000)
    replica = Replica("CHANGEFEED CREATE feed PREFIX k MAXLEN 99 VALUES 9999 EVENTS expired")
    fields = " ".join(f"{n} v" for n in range(200))
    replica.entry(*(line for n in range(20) for line in (f"HSET k{n} {fields}", f"PEXPIRE k{n} 1")))
    counts = []
    for _ in range(3):
        replica.entry(after_ms=2_000)
        counts.append(len(replica.news()))
    assert counts == [8, 8, 4]


class _Subscriber(Observer):
    """Stands for the keyspace notifications of one node."""


def test_trap_1_records_do_not_depend_on_the_observers_of_a_node() -> None:
    replicas = [Replica(RULE), Replica(RULE)]
    replicas[1].keyspace.observers.add(_Subscriber(), keys=EVERY_KEY)
    for replica in replicas:
        replica.entry("MSET k1 a k2 b other c", "SET k3 v PX 1")
        replica.news()
        replica.entry([b"EFFECTS", [words("EVICT k1 feed other k2")]], after_ms=2_000)
        assert replica.news() == ["k3 none expired <v> @1 0", "k1 none evicted 1", "k2 none evicted 0"]
        assert len(replica.chain()) == 6, "the stream is never evicted"
    assert replicas[0].digest == replicas[1].digest


def test_trap_4_records_do_not_depend_on_whether_a_value_is_packed() -> None:
    replicas = [Replica(RULE), Replica(RULE)]
    for replica in replicas:
        replica.entry(
            f"HSET k1 z 1 a {'x' * 17}", f"HSET k2 z 1 a {'x' * 18}", "PEXPIRE k1 5", "PEXPIRE k2 5"
        )
        replica.news()
    replicas[1].keyspace.pack_oldest()
    assert type(replicas[1].keyspace.database(0).values[slot_of(b"k1")][b"k1"]) is PackedValue
    for replica in replicas:
        replica.entry(after_ms=2_000)
        assert sorted(replica.news()) == [f"k1 none expired <z=1,a={'x' * 17}> @5 0", "k2 none expired @5 0"]
    assert replicas[0].digest == replicas[1].digest


@pytest.mark.parametrize(
    "write", ["JSON.ARRTRIM k $ 1 0", "JSON.ARRPOP k", "JSON.CLEAR k", "JSON.SET k $ []"]
)
def test_trap_4_records_do_not_depend_on_whether_a_value_comes_from_a_snapshot(write: str) -> None:
    replicas = [Replica(RULE), Replica(RULE)]
    for replica in replicas:
        replica.entry("JSON.SET k $ [1]", write)
        replica.news()
    replicas[1].keyspace.adopt(slot_codec.reread(replicas[1].keyspace), Cause.SNAPSHOT)
    for replica in replicas:
        replica.entry(write)
    assert replicas[0].news() == replicas[1].news()


def test_a_flush_begins_a_new_stream_and_continues_the_chain(replica: Replica) -> None:
    replica.entry("SET k1 a", "XGROUP CREATE feed g 0")
    before = replica.last_id
    replica.entry(1, "FLUSHDB")
    assert replica.news() == ["k1 string set <a> 0"]
    replica.entry(transaction("SET k2 b", "FLUSHALL", "SET k3 c"))
    assert replica.news() == ["none flush 2", "k2 none set 1", "k3 string set <c> 0"]
    assert replica.chain()[0][0] == before
    assert replica.read("XINFO GROUPS feed") == []


def test_a_flush_also_stands_for_expired_keys_that_are_not_purged_yet(replica: Replica) -> None:
    replica.entry("SET k1 a PX 5")
    replica.entry("FLUSHDB", after_ms=10)
    replica.entry(after_ms=2_000)
    assert replica.news() == ["none flush 0"]


def test_a_flush_is_recorded_on_a_replica_that_never_used_the_database() -> None:
    first = Replica()
    first.entry(3, RULE)
    first.entry(3, "DEL feed")
    second = StateMachine()
    second.keyspace.adopt(slot_codec.reread(first.keyspace), Cause.SNAPSHOT)
    second.keyspace.used().remove(second.keyspace.database(3))
    second.keyspace.databases[3] = None
    second.applied = first.machine.applied
    second.run(second.applied + 1, NOW_MS, [[b"FLUSHALL"]])
    first.entry("FLUSHALL")
    assert first.news(db=3) == ["none flush 0"]
    assert slot_codec.digest_of_keyspace(second.keyspace) == first.digest


# -- the stream and its chain


def test_trap_5_a_snapshot_in_progress_keeps_the_old_stream(replica: Replica) -> None:
    replica.entry("SET k1 a")
    stream = replica.keyspace.database(0).values[slot_of(b"feed")]
    lengths = []
    replica.keyspace.mark_images()
    replica.keyspace.add_capture(lambda slot: lengths.append(len(slot[b"feed"])) if slot is stream else None)
    replica.entry("SET k2 b")
    assert lengths == [1]


def test_trap_6_commands_see_the_stream_as_the_previous_entry_left_it(replica: Replica) -> None:
    replica.entry("SET k1 a PX 1")
    replies = replica.entry("SET k2 b", "XTRIM feed MAXLEN 0", "SET k3 c", "DEL feed", after_ms=2_000)
    assert replies == [OK, 1, OK, 1]
    assert replica.news() == ["k1 none expired <a> @1 0", "k2 string set <b> 0", "k3 string set <c> 0"]


def test_trap_7_a_transaction_beyond_maxlen_leaves_a_gap() -> None:
    replica = Replica("CHANGEFEED CREATE feed PREFIX k MAXLEN 2")
    replica.entry("SET k0 v")
    before = replica.last_id
    replica.entry("MSET k1 v k2 v k3 v")
    assert replica.news() == ["k2 string set 1", "k3 string set 0"]
    (lost, first), (second_prev, _) = replica.chain()
    assert before != lost != first == second_prev


@pytest.mark.parametrize(
    "damage",
    [
        ["SET k v", "DEL feed"],
        ["SET k v", "XTRIM feed MAXLEN 0"],
        ["SET feed x", "SET k v", "DEL feed"],
        ["CHANGEFEED DROP feed", "SET k v", RULE],
    ],
)
def test_the_next_record_reveals_any_loss(replica: Replica, damage: list[str]) -> None:
    replica.entry("SET k v")
    position = replica.last_id
    for line in [*damage, "SET k w"]:
        replica.entry(line)
    (record,) = records_after(replica.keyspace.database(0), b"feed", position)
    assert record.prev != position


def test_a_new_rule_and_stream_do_not_continue_the_chain_of_the_same_millisecond(replica: Replica) -> None:
    replica.entry("SET k1 read", "CHANGEFEED DROP feed", after_ms=10)
    ((_, read_id),) = replica.chain()
    replica.entry("SET k2 missed", "DEL feed", RULE)
    assert replica.last_id != read_id


def test_a_feed_recovers_from_ids_that_are_used_up() -> None:
    machine = Replica(RULE).machine
    highest = 2**64 - 1
    lines = [f"XSETID feed {highest}-{highest - 1}", "SET k a", "SET k b", "DEL feed", "SET k c"]
    for line in lines:
        machine.run(machine.applied + 1, NOW_MS + machine.applied, [words(line)])
    (record,) = records_after(machine.keyspace.database(0), b"feed", b"0-0")
    assert (record.value, record.id, record.prev) == (b"c", b"%d-0" % (NOW_MS + 5), b"%d-0" % (NOW_MS + 3))


def test_records_follow_the_limits_of_stream_nodes(replica: Replica) -> None:
    replica.entry("IRONKV THRESHOLDS stream-node-max-entries 2")
    replica.entry("MSET k1 v k2 v k3 v k4 v k5 v")
    assert len(replica.keyspace.database(0).look_at(b"feed").entries.blocks) == 3


def test_records_that_a_group_has_not_read_are_counted() -> None:
    replica = Replica("CHANGEFEED CREATE feed PREFIX k MAXLEN 3")
    feed = replica.keyspace.tables.change_feeds.by_stream[0, b"feed"]
    replica.entry("MSET k1 v k2 v k3 v k4 v", "XGROUP CREATE feed fast $", "XGROUP DESTROY feed fast")
    replica.entry("XGROUP CREATE feed fast $", "XGROUP CREATE feed slow 0")
    replica.entry("XREADGROUP GROUP slow c COUNT 1 STREAMS feed >", "SET k1 v")
    assert feed.missed == 0
    replica.entry("XREADGROUP GROUP slow c COUNT 1 STREAMS feed >", "MSET k1 v k2 v")
    assert (feed.missed, feed.missed_by) == (1, b"slow")
    replica.entry("XGROUP DESTROY feed slow", "XGROUP SETID feed fast $", "MSET k1 v k2 v k3 v k4 v k5 v")
    assert (feed.missed, feed.missed_by) == (3, b"fast")


def test_the_stream_of_a_new_rule_gets_no_record_from_another_rule() -> None:
    """A reader would fetch that stream as an ordinary key, and never learn of its later changes."""
    replica = Replica(RULE, "CHANGEFEED CREATE kept PREFIX other MAXLEN 10")
    assert replica.read("XLEN feed") == 0
