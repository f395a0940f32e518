"""Hashes with many expired fields that are not removed yet: commands must not look at each of them."""

from __future__ import annotations

import random
from typing import Any

import pytest

from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.table import find
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.types.field_expiry import COUNTED, NEVER, Deadlines, ExpiringHash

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
    assert watched.reads < 5 * COUNTED


def test_number_of_passed_deadlines() -> None:
    """It is exact if there are few, and else without the present bucket."""
    choose = random.Random(1)
    deadlines = Deadlines()
    names = [b"%d" % n for n in range(4 * COUNTED)]
    for turn in range(8_000):
        name = choose.choice(names[: COUNTED // 2 if turn < 2_000 else None])
        if choose.random() < 0.4:
            deadlines.discard(name)
        else:
            deadlines.set(name, choose.randrange(10 * BUCKET_MS))
        if turn % 50 == 0:
            now_ms = choose.randrange(10 * BUCKET_MS)
            for each in (deadlines, deadlines.fork()):
                passed = [deadline for deadline in each.by_name.values() if deadline <= now_ms]
                earlier = [deadline for deadline in passed if deadline < now_ms // BUCKET_MS * BUCKET_MS]
                count, latest_ms = each.passed(now_ms)
                assert count in (len(passed), len(earlier)) if turn > 2_000 else count == len(passed)
                assert latest_ms <= now_ms
                assert each.any_after(now_ms) is (len(passed) < len(each.by_name))
    assert deadlines.take(5 * BUCKET_MS, 10_000) != []
    assert deadlines.passed(5 * BUCKET_MS - 1) == (0, 0)


class Scanned(dict[bytes, int]):
    """Deadlines by name. They count how often all of them are read."""

    scans = 0

    def items(self) -> Any:
        self.scans += 1
        return super().items()

    def values(self) -> Any:
        self.scans += 1
        return super().values()


def test_deleting_the_latest_fields_searches_all_deadlines_once() -> None:
    """HDEL is plain, so every node would repeat that search for each request of a transaction."""
    keyspace = Keyspace()
    keyspace.advance(NOW_MS + 500)
    database = keyspace.database(0)
    names = [b"%05d" % n for n in range(2_000)]
    hash_ = ExpiringHash(indexed=True)
    for name in names:
        hash_.set(name, b"v")
    hash_.deadlines = Deadlines({**dict.fromkeys(names, NOW_MS + 1_000), names[0]: NOW_MS})
    hash_.deadlines.by_name = scanned = Scanned(hash_.deadlines.by_name)
    database.set(b"h", hash_)
    for name in (*names[:-300:-1], *names[1:300]):
        assert run(database, b"HDEL", b"h", name) == 1
        assert database.next_deadline(b"h") == NOW_MS + 1_000
    assert scanned.scans == 1


def test_latest_and_next_deadline_after_random_changes() -> None:
    choose = random.Random(2)
    deadlines = Deadlines()
    names = [b"%d" % n for n in range(2 * COUNTED)]
    for turn in range(3_000):
        if turn % 500 == 499:
            deadlines = deadlines.fork() if turn > 2_000 else deadlines
        elif deadlines.by_name and choose.random() < 0.3:
            deadlines.discard(max(deadlines.by_name, key=deadlines.by_name.__getitem__))
        else:
            deadlines.set(choose.choice(names), choose.randrange(1, 10 * BUCKET_MS))
        assert deadlines.latest_ms() == max(deadlines.by_name.values(), default=0)
        if turn % 20 == 0 and turn < 2_000:
            now_ms = choose.randrange(10 * BUCKET_MS)
            next_ms = min((each for each in deadlines.by_name.values() if each > now_ms), default=NEVER)
            assert now_ms < deadlines.next_ms(now_ms) <= next_ms
