"""Hashes with many expired fields that are not removed yet: commands must not look at each of them."""

import random
from typing import Any

import pytest

from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.table import find
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.types import field_expiry
from ironkv.state.types.field_expiry import NEVER, Deadlines, ExpiringHash

BUCKET_MS = 1_024
NOW_MS = 1_800_000_000 * BUCKET_MS
MANY = 20_000


class Watched(dict[bytes, int]):
    """Deadlines by name. They count how often one is read, and refuse to be read all at once."""

    reads = 0

    def get(self, name: bytes, default: Any = None) -> Any:
        self.reads += 1
        return super().get(name, default)

    def values(self) -> Any:
        raise AssertionError("all deadlines are read")

    items = __iter__ = values


def half_expired() -> tuple[Database, Watched]:
    """Return a database with a hash `h`. Half of its fields have expired, and are not removed yet."""
    keyspace = Keyspace()
    keyspace.advance(NOW_MS)
    database = keyspace.database(0)
    hash_ = ExpiringHash(indexed=True)
    for n in range(MANY):
        hash_.set(b"%d" % n, b"v")
    hash_.deadlines = Deadlines({b"%d" % n: NOW_MS + (n - MANY // 2) * 10 + 5 for n in range(1, MANY)})
    database.set(b"h", hash_)
    watched = Watched(hash_.deadlines.by_name)
    hash_.deadlines.by_name = watched
    return database, watched


def run(database: Database, *words: bytes) -> Any:
    return find([*words]).handler(database, [*words], database.keyspace.now_ms)


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("command", "reply"),
    [
        (b"HLEN h", MANY // 2 + 1),
        (b"HGET h 5", None),
        (b"HMGET h 5 0", [None, b"v"]),
        (b"HSET h 5 w", 1),
        (b"HDEL h 5 0 %d" % (MANY - 1), 2),
        (b"OBJECT ENCODING h", b"hashtable"),
        (b"MEMORY USAGE h", None),
        (b"EXISTS h", 1),
    ],
)
@pytest.mark.parametrize("scripted", [False, True])
def test_commands_read_few_deadlines(command: bytes, reply: Any, scripted: bool) -> None:
    database, watched = half_expired()
    if scripted:
        draft = Draft(database.keyspace, NOW_MS, 7)
        draft.applying = True
        database = draft.database(0)
    answer = run(database, *command.split())
    assert reply is None or answer == reply
    assert watched.reads < 10


def test_deadlines_behave_like_a_sorted_dict(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(field_expiry, "BLOCK", 2)
    choose = random.Random(1)
    original = deadlines = Deadlines()
    model: dict[bytes, int] = {}
    for turn in range(3_000):
        if turn == 2_000:
            deadlines = original.fork()
            before = sorted((deadline_ms, name) for name, deadline_ms in model.items())
        name = b"%d" % choose.randrange(40)
        now_ms = choose.randrange(1, 30)
        if choose.random() < 0.4:
            assert deadlines.discard(name) is (model.pop(name, None) is not None)
        else:
            deadlines.set(name, choose.randrange(1, 30))
            model[name] = deadlines.by_name[name]
        order = sorted((deadline_ms, name) for name, deadline_ms in model.items())
        passed = [deadline_ms for deadline_ms, _ in order if deadline_ms <= now_ms]
        assert deadlines.first() == min(order, default=(NEVER, b""))
        assert deadlines.from_ms == min(model.values(), default=NEVER)
        assert deadlines.latest_ms() == max(model.values(), default=0)
        assert deadlines.passed(now_ms) == (len(passed), max(passed, default=0))
        assert deadlines.next_ms(now_ms) == min(order[len(passed) :], default=(NEVER,))[0]
        if turn % 50 == 0:
            taken = deadlines.take(now_ms + 1, 5)
            assert taken == [name for _, name in order[: min(len(passed), 5)]]
            for name in taken:
                del model[name]
    assert original.take(NEVER, 100) == [name for _, name in before]


class Stored(bytes):
    """Name that stands for one of megabytes."""


def _compare_with_request(name: Stored, other: object) -> bool:
    assert type(other) is not Stored, "two stored names are compared"
    return bytes.__eq__(name, other)


def test_no_change_compares_two_stored_names(monkeypatch: pytest.MonkeyPatch) -> None:
    deadlines = Deadlines()
    for number in range(4):
        deadlines.set(Stored(b"%d" % number), 5)
    monkeypatch.setattr(Stored, "__eq__", _compare_with_request)
    for turn in range(100):
        deadlines.set(b"short", 4 + turn % 3)
        assert deadlines.latest_ms() >= 5
        assert deadlines.passed(5)[0] >= 4
        if turn % 2:
            deadlines.discard(b"short")
