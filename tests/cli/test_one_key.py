"""`ironkv dump --key`: the replay for one key gives the same result as the full load."""

from collections.abc import Iterator
from contextlib import suppress
from random import Random
from typing import Any

import lmdb
import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.offline import key_listing
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.offline.one_key import NeedsAllKeys, apply_to_key
from ironkv.errors import CommandError
from ironkv.raft.messages import BATCH, Entry
from ironkv.state.commands.table import WRITE, Args, every, find
from ironkv.state.keyspace.slot_codec import encode_slot
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.tables.feature_level import LEVEL
from tests.cli.conftest import Builder, fill
from tests.profiles import scaled
from tests.rows.data import ALL_KEYS, NOW_MS, SMALL, Data, writes
from tests.rows.requests import Requests
from tests.support.offline_tools import damage
from tests.support.purging import limit_purges
from tests.support.versions import new_machine

RAISE_LEVEL: list[Any] = [b"EFFECTS", [[b"FEATURE-LEVEL", LEVEL]]]


def shown(machine: StateMachine, name: bytes) -> list[object]:
    """Return all that is visible of the keys with this name, also the order of their elements."""
    return [
        (key.database, key.deadline_ms, [*encode_slot({name: key.value}, None)])
        for key in key_listing.named(machine.keyspace, name)
    ]


def random_writes(rng: Random, seed: int) -> Iterator[Args]:
    """Yield writes of all commands with keys, as a leader would log them."""
    data = Data(SMALL)
    data.keyspace.feature_level = LEVEL
    rows = [row for row in every() if row.route is WRITE and (row.keys[0] or row.find_keys)]
    sources = [Requests(row, data, seed) for row in rows if not (row.runs_on_leader or row.ends_entry)]
    while True:
        if rng.random() < 0.02:
            yield [b"PEXPIRE", rng.choice(ALL_KEYS).encode(), b"%d" % rng.randrange(1, 2_000)]
        args = rng.choice(sources).well_formed()
        # No trial runs here, so requests that may multiply the work are left out.
        has_long_path = any(word.startswith((b"$", b".")) and len(word) > 6 for word in args)
        has_huge_number = any(word.lstrip(b"#").isdigit() and len(word) > 6 for word in args)
        if len(args) < 20 and not (has_long_path or has_huge_number):
            with suppress(CommandError):
                find(args).verify(args, data.keyspace)
                yield args


def random_item(rng: Random, source: Iterator[Args]) -> object:
    chance = rng.random()
    if chance < 0.05:
        return rng.randrange(2)
    if chance < 0.15:
        return [b"EXEC", rng.choice((0, 0, 1)), [0, next(source), rng.randrange(2), next(source)]]
    if chance < 0.25:
        return [b"EFFECTS", [0, next(source), next(source)]]
    if chance < 0.26:
        return [b"EFFECTS", [0, [b"EVICT", *map(str.encode, rng.sample(ALL_KEYS, 2))]]]
    return next(source)


@pytest.mark.parametrize("seed", range(scaled(20, in_ci=1)))
def test_random_log_gives_the_same_keys(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    limit_purges(monkeypatch, seed % 2)  # so that other keys delay a purge
    rng = Random(seed)
    source = random_writes(rng, seed)
    batches: list[list[Any]] = [[RAISE_LEVEL], [*writes(SMALL, 1)]]
    batches += [[random_item(rng, source) for _ in range(8)] for _ in range(40)]
    whole = new_machine()
    singles = {name.encode(): new_machine() for name in rng.sample(ALL_KEYS, 20)}
    for index, items in enumerate(batches, 1):
        entry = Entry(index, 1, BATCH, entry_codec.encode(NOW_MS + 300 * index, items))
        whole.apply(entry)
        for name, single in [*singles.items()]:
            try:
                with monkeypatch.context() as patch:
                    limit_purges(patch, 1_000)
                    apply_to_key(single, entry, name)
            except NeedsAllKeys:
                del singles[name]
            else:
                assert shown(single, name) == shown(whole, name), (name, items)
    assert singles


@pytest.mark.system
@pytest.mark.parametrize(
    ("key", "commands", "is_alone"),
    [
        ("later", [], True),
        ("{a}large", ["RPOP {a}large"], True),
        ("a", ["INCR a", "LPUSH list a", "RENAME text b", "SPOP names", "ACL SETUSER u on"], True),
        ("a", ["DEL text a", "MSET a 5 b a a 6", "MOVE a 1"], True),
        ("a", ["RENAME text a"], False),
        ("a", ["DEL a", "MSETNX a 2 text 3"], False),
        ("a", ["SWAPDB 0 1"], False),
        ("a", ["FLUSHALL", "MSET b 1 c 2"], False),
        ("set", ["SPOP names", "SPOP set"], False),
        ("set", ["SORT set GET key* STORE set"], False),
        ("hash", ["HPEXPIRE hash 1 FIELDS 1 a"], False),
        ("feed", ["CHANGEFEED CREATE feed PREFIX last MAXLEN 9"], False),
    ],
)
def test_other_keys_are_loaded_only_if_they_matter(
    builder: Builder, key: str, commands: list[str], is_alone: bool
) -> None:
    builder.write(RAISE_LEVEL)
    builder.write("SET {a}long " + "x" * 300_000, "RPUSH {a}large" + " x" * 5_000, "MSET a 1 {a}b 2")
    fill(builder, 4)
    builder.write(*commands)
    builder.write("SET last x")
    with OfflineNode(builder.stop()) as node:
        machine = node.state_of_key(key.encode(), node.last)
    assert shown(machine, key.encode()) == shown(builder.machine, key.encode())
    assert (sum(map(len, machine.keyspace.used())) == 1) == is_alone


@pytest.mark.system
def test_missing_image_does_not_bring_an_old_value_back(builder: Builder) -> None:
    for value in ("old", "new"):
        builder.write(f"SET k {value}")
        builder.disk.snapshot()
    path = builder.stop()
    with lmdb.open(str(path / "snapshots"), map_size=64 << 20, max_dbs=2) as env:
        images = env.open_db(b"images")
        with env.begin(write=True, db=images) as txn:
            txn.delete(max(key for key, _ in txn.cursor() if key[0] == 0))
    assert main(["dump", str(path), "--key", "k"]) == 70


@pytest.mark.system
def test_other_groups_are_not_read(builder: Builder) -> None:
    builder.write("SET a 1", "SET b 2")
    builder.disk.snapshot()
    path = builder.stop()
    damage(path / "snapshots", b"images", 0, 12)  # `b` has the lower slot
    assert main(["dump", str(path), "--key", "a"]) == 0
    assert main(["dump", str(path), "--key", "b"]) == 70
