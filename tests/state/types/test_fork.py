"""Forks of values: they behave like real copies, and the original does not change.

Blocks and thresholds are small here, so that a few elements are enough to use every part of an overlay.
`test_real_sizes` uses those of production.
"""

import os
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from sortedcontainers import SortedList

from ironkv.state.tables import encoding_limits
from ironkv.state.tables.encoding_limits import EncodingLimits
from ironkv.state.tables.feature_level import LEVEL
from ironkv.state.types import lists, overlay, zsets
from ironkv.state.types.hashes import Hash
from ironkv.state.types.lists import List
from ironkv.state.types.overlay import OverlayDict, OverlayList, layered
from ironkv.state.types.packing import readable
from ironkv.state.types.sets import HASHTABLE, INTSET, LISTPACK, Set
from ironkv.state.types.stream_blocks import ACKNOWLEDGED, DELETE_REFERENCES, Cut
from ironkv.state.types.stream_groups import ConsumerGroup, GroupsSize
from ironkv.state.types.streams import Stream
from ironkv.state.types.zsets import LexBound, SortedSet
from tests.recount import count_again
from tests.state.commands.compare import written_out
from tests.state.commands.local import Local
from tests.state.commands.strategies import GROUPS
from tests.state.commands.strategies.common import Args
from tests.support.values import state

EXAMPLES = int(os.environ.get("IRONKV_EXAMPLES", "150"))
NOW_MS = 1_700_000_000_000


@contextmanager
def small_parts(few: int = 3) -> Iterator[None]:
    """Patch the limits: a few elements fill several blocks, and are too many to be copied."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lists, "BLOCK", 4)
        patch.setattr(zsets, "BLOCK", 4)
        patch.setattr(overlay, "FEW", few)
        patch.setattr(overlay, "PART", 3)
        small = EncodingLimits(
            hash_entries=8, set_integers=8, set_entries=8, zset_entries=8, list_size=12, stream_entries=3
        )
        patch.setattr(encoding_limits, "active", small)
        yield


# -- the overlays themselves

numbers = st.integers(-12, 12)
places = st.none() | numbers
slices = st.builds(slice, places, places, st.sampled_from([None, None, 1, 2, -1]))
list_steps = st.one_of(
    st.tuples(st.sampled_from(["append", "pop", "get", "delete"]), numbers),
    st.tuples(st.sampled_from(["set", "insert"]), numbers),
    st.tuples(st.sampled_from(["slice", "delete", "replace"]), slices),
)


def change_list(items: Any, action: str, where: Any) -> Any:
    match action:
        case "append":
            return items.append(where)
        case "pop":
            return items.pop() if len(items) else None
        case "get" | "slice":
            return items[where]
        case "set":
            items[where] = 99
        case "insert":
            items.insert(where, 98)
        case "replace":
            items[slice(where.start, where.stop)] = [97, 96]
        case "delete":
            del items[where]
    return None


@settings(max_examples=EXAMPLES, deadline=None)
@given(st.lists(st.integers(), max_size=12), st.lists(list_steps, max_size=12))
def test_an_overlay_of_a_list_behaves_like_a_list(base: list[int], steps: list[tuple[str, Any]]) -> None:
    before = base[:]
    plain = base[:]
    with small_parts():
        items = OverlayList(base)
        for action, where in steps:
            if isinstance(where, int) and action in ("get", "set", "delete"):
                if not plain:
                    continue
                where %= len(plain)
                where -= len(plain) * (action == "get" and where % 2)
            assert change_list(items, action, where) == change_list(plain, action, where)
            assert len(items) == len(plain)
            assert list(items) == items[:] == plain
        assert list(reversed(items)) == plain[::-1]
        for wrong in (len(plain), -len(plain) - 1):
            with pytest.raises(IndexError):
                items[wrong]
    assert base == before


dict_steps = st.tuples(st.sampled_from(["set", "remove", "pop", "get", "clear"]), st.integers(0, 7))


def change_dict(items: Any, action: str, key: int, value: int) -> Any:
    match action:
        case "set":
            items[key] = value
        case "remove" if key in items:
            del items[key]
        case "pop":
            return items.pop(key, None)
        case "clear" if key == 0:
            items.clear()
        case _:
            return items.get(key)
    return None


@settings(max_examples=EXAMPLES, deadline=None)
@given(st.lists(st.integers(0, 7), unique=True), st.lists(dict_steps, max_size=15))
def test_an_overlay_of_a_dict_behaves_like_a_dict_in_the_same_order(
    keys: list[int], steps: list[tuple[str, int]]
) -> None:
    base = {key: -key for key in keys}
    before = list(base.items())
    plain = base.copy()
    items = OverlayDict(base)
    for value, (action, key) in enumerate(steps):
        assert change_dict(items, action, key, value) == change_dict(plain, action, key, value)
        assert len(items) == len(plain)
        assert list(items) == list(plain)
        assert list(reversed(items)) == list(reversed(plain))
        assert list(items.items()) == list(items.copy().items()) == list(plain.items())
        assert [key in items for key in range(8)] == [key in plain for key in range(8)]
        with pytest.raises(KeyError):
            items[8]
        with pytest.raises(KeyError):
            del items[8]
    assert list(base.items()) == before


@settings(max_examples=EXAMPLES, deadline=None)
@given(st.sets(st.integers(0, 7)), st.lists(st.integers(0, 7), max_size=15))
def test_pending_entries_of_a_fork_are_those_of_a_set(base: set[int], toggled: list[int]) -> None:
    group = ConsumerGroup(0, 0, GroupsSize())
    group.add_consumer(b"c", 0)
    group.add_pending_rows((id_, b"c", 0, 1) for id_ in base)
    fork = group.fork(GroupsSize())
    consumer = fork.consumers[b"c"]
    model = {*base}
    for id_ in toggled:
        if not fork.release(id_):
            fork.add_pending(id_, consumer, 0, 1)
        model ^= {id_}
        assert len(consumer.ids) == len(model)
        assert [*consumer.ids] == sorted(model)
        assert [*consumer.ids.irange(2, 5)] == sorted(model & {2, 3, 4, 5})
        assert not model or fork.pending.ends() == (min(model), max(model))
    assert [*group.consumers[b"c"].ids] == sorted(base)


def test_draining_the_pending_entries_of_a_fork_is_linear(monkeypatch: pytest.MonkeyPatch) -> None:
    visited = 0
    irange = SortedList.irange

    def counted(*args: Any) -> Iterator[Any]:
        nonlocal visited
        for key in irange(*args):
            visited += 1
            yield key

    monkeypatch.setattr(SortedList, "irange", counted)
    group = ConsumerGroup(0, 0, GroupsSize())
    group.add_consumer(b"c", 0)
    group.add_pending_rows((id_, b"c", 0, 1) for id_ in range(200))
    fork = group.fork(GroupsSize())
    for id_ in range(200):
        assert next(fork.pending.irange(0)) == next(fork.consumers[b"c"].ids.irange(0)) == id_
        fork.release(id_)
    assert visited <= 20 * 200


def test_mutable_elements_are_copied_on_access() -> None:
    base = [[1], [2], [3], [4]]
    blocks = OverlayList(base, list.copy)
    blocks[1].append(20)
    blocks.insert(1, [5])
    blocks[2].append(21)
    blocks[-1].append(40)
    blocks[1].append(50)
    del blocks[0]
    assert list(blocks) == [[5, 50], [2, 20, 21], [3], [4, 40]]
    assert base == [[1], [2], [3], [4]]


# -- every method of every class

Step = Callable[[Any, int, int], Any]


def word(number: int) -> bytes:
    return b"%d" % number if number % 5 else b"word %d" % number


def words(first: int, count: int) -> list[bytes]:
    return [word(number) for number in range(first, first + count % 8 + 1)]


def rng(number: int) -> random.Random:
    return random.Random(number)


def _some(value: Any, number: int) -> int:
    """Return a number of elements that leaves at least one."""
    return number % max(len(value), 1)


def _ends(value: Any, one: int, other: int) -> tuple[int, int]:
    size = len(value) + 1
    return min(one % size, other % size), max(one % size, other % size)


LIST: list[Step] = [
    lambda value, one, other: value.push_left(words(one, other)),
    lambda value, one, other: value.push_right(words(one, other)),
    lambda value, one, other: value.push_left(words(one, 0)),
    lambda value, one, other: value.push_right(words(one, 0)),
    lambda value, one, other: value.insert(word(one), word(other), after=bool(other % 2)),
    lambda value, one, other: value.replace(_some(value, one), word(other)),
    lambda value, one, other: value.expect(word(one)),
    lambda value, one, other: value.take_left(_some(value, one)),
    lambda value, one, other: value.take_right(_some(value, one)),
    lambda value, one, other: value.take_left(1) if len(value) > 1 else None,
    lambda value, one, other: value.take_right(1) if len(value) > 1 else None,
    lambda value, one, other: value.trim(_some(value, one), len(value)),
    lambda value, one, other: value.trim(0, len(value) - _some(value, one)),
    lambda value, one, other: value.remove(word(one), other % 5 - 2) if {*value} > {word(one)} else None,
    lambda value, one, other: value.range(*_ends(value, one, other)),
    lambda value, one, other: value[_some(value, one)],
    lambda value, one, other: [*value.indexes_of(word(one), other)],
    lambda value, one, other: [*value.indexes_of_from_tail(word(one), other)],
    lambda value, one, other: [*value, value.is_quicklist],
]
HASH: list[Step] = [
    lambda value, one, other: value.set(word(one), word(other)),
    lambda value, one, other: value.set(word(one), b"x" * other),
    lambda value, one, other: [value.set(each, b"") for each in words(one, other)],
    lambda value, one, other: [value.remove(each) for each in words(one, other)[: len(value) - 1]],
    lambda value, one, other: value.remove(word(one)) if len(value) > 1 else None,
    lambda value, one, other: value.expect(words(one, other)),
    lambda value, one, other: (value.get(word(one)), word(other) in value),
    lambda value, one, other: (value.fields(), value.values(), [*value.pairs().items()]),
    lambda value, one, other: value.scan(one, other % 5 + 1),
    lambda value, one, other: [*value.random_pairs(one, rng(other))],
    lambda value, one, other: [*value.distinct_pairs(one, rng(other))],
]
SET: list[Step] = [
    lambda value, one, other: value.add(word(one)),
    lambda value, one, other: value.add(b"x" * other),
    lambda value, one, other: [value.add(each) for each in words(one, other)],
    lambda value, one, other: [value.remove(each) for each in words(one, other)[: len(value) - 1]],
    lambda value, one, other: value.remove(word(one)) if len(value) > 1 else None,
    lambda value, one, other: value.expect(one),
    lambda value, one, other: value.become_intset(),
    lambda value, one, other: value.pop(_some(value, one), rng(other)),
    lambda value, one, other: (word(one) in value, [*value], value.in_order(), value.members()),
    lambda value, one, other: value.scan(one, other % 5 + 1),
    lambda value, one, other: [*value.random_members(one, rng(other))],
    lambda value, one, other: [*value.distinct_members(one, rng(other))],
]
SORTED_SET: list[Step] = [
    lambda value, one, other: value.set(word(one), other / 2),
    lambda value, one, other: value.set(b"x" * one, -0.0),
    lambda value, one, other: [value.set(each, one % 3) for each in words(one, other)],
    lambda value, one, other: [value.remove(each) for each in words(one, other)[: len(value) - 1]],
    lambda value, one, other: value.remove(word(one)) if len(value) > 1 else None,
    lambda value, one, other: value.expect(one),
    lambda value, one, other: value.take(0, _some(value, one)),
    lambda value, one, other: value.take(len(value) - _some(value, one), len(value)),
    lambda value, one, other: value.take(*_ends(value, one, other)),
    lambda value, one, other: (word(one) in value, value.score(word(one)), value.rank(word(one))),
    lambda value, one, other: (value.below_score(one / 2), value.up_to_score(one / 2)),
    lambda value, one, other: value.members(*_ends(value, one, other)),
    lambda value, one, other: value.scored(*_ends(value, one, other)),
    lambda value, one, other: value.lex_range(LexBound(word(one)), LexBound(word(other), exclusive=True)),
    lambda value, one, other: [*value.by_position()],
    lambda value, one, other: value.scan(one, other % 5 + 1),
    lambda value, one, other: [*value.random_members(one, rng(other))] if len(value) else None,
    lambda value, one, other: [*value.distinct_members(one, rng(other))],
]


def _id(stream: Stream, number: int) -> int:
    """Return the id of an entry, or an id next to one."""
    return stream.entries.first() + number


def _add(stream: Stream, number: int) -> None:
    stream.add(stream.last_id + 1 + number % 2, [b"f" if number % 5 else b"g", word(number)], LEVEL)


def _group(stream: Stream, number: int) -> ConsumerGroup:
    """Return one of two groups, and create it if it is missing."""
    name = b"g%d" % (number % 2)
    if name not in stream.groups:
        stream.add_group(name, 0, 0)
    group = stream.groups[name]
    for consumer in words(1, 2):
        if consumer not in group.consumers:
            group.add_consumer(consumer, number)
    return group


def _hold(stream: Stream, one: int, other: int) -> None:
    """Make an entry pending, or hand it over to another consumer."""
    group = _group(stream, one)
    id_ = _id(stream, other)
    consumer = group.consumers[word(one % 3 + 1)]
    pending = group.pending.get(id_)
    if pending is None:
        group.add_pending(id_, consumer, one, 1)
    else:
        group.hand_over(id_, pending, consumer)
        pending.deliver_again(one)
    stream.pass_on(group, id_)


def _consumers(group: ConsumerGroup) -> list[Any]:
    return [(each.name, each.seen_ms, each.active_ms, [*each.ids]) for each in group.in_order()]


STREAM: list[Step] = [
    lambda value, one, other: _add(value, one),
    lambda value, one, other: [_add(value, each) for each in range(one, one + other % 8)][:0],
    lambda value, one, other: value.remove(_id(value, one)),
    lambda value, one, other: value.trim(Cut(one, roughly=bool(other % 2), limit=other % 8)),
    lambda value, one, other: value.trim(Cut(None, _id(value, one), roughly=bool(other % 2))),
    lambda value, one, other: value.trim(Cut(one, references=(DELETE_REFERENCES, ACKNOWLEDGED)[other % 2])),
    lambda value, one, other: value.delete(_id(value, one), (DELETE_REFERENCES, ACKNOWLEDGED)[other % 2]),
    lambda value, one, other: [*value.entries.between(_id(value, one), _id(value, other))],
    lambda value, one, other: [*value.entries.between_backwards(_id(value, one), _id(value, other))],
    lambda value, one, other: (value.entries.get(_id(value, one)), _id(value, other) in value.entries),
    lambda value, one, other: (value.entries.first(), value.entries.last(), [*value.entries.keys]),
    lambda value, one, other: value.lag(_group(value, one)),
    lambda value, one, other: _hold(value, one, other),
    lambda value, one, other: _hold(value, one, other),
    lambda value, one, other: _group(value, one).release(_id(value, other)),
    lambda value, one, other: _group(value, one).remove_consumer(word(other % 3 + 1)),
    lambda value, one, other: [*_group(value, one).pending_rows()],
    lambda value, one, other: _consumers(_group(value, one)),
    lambda value, one, other: value.remove_group(b"g1") if one % 3 == 0 else None,
    lambda value, one, other: [name for name, _ in value.groups_in_order()],
    lambda value, one, other: value.groups_size.bytes,
]


def a_list(size: int) -> List:
    return List.of([word(number % 50) for number in range(size)])


def a_hash(size: int) -> Hash:
    kind = b"listpack" if size <= encoding_limits.active.hash_entries else b"hashtable"
    return Hash.rebuilt(kind, [(word(number), b"v") for number in range(size)])


def a_set(size: int) -> Set:
    kind = HASHTABLE if size > encoding_limits.active.set_entries else (LISTPACK, INTSET)[size % 2]
    return Set.rebuilt(kind, [b"%d" % number for number in range(size)])


def a_sorted_set(size: int) -> SortedSet:
    return SortedSet.of([(word(number), number * 7 % 13 / 2) for number in range(size)])


def a_stream(size: int) -> Stream:
    stream = Stream()
    for number in range(size):
        _add(stream, number)
        if number % 3 == 0:
            _hold(stream, number, number)
    return stream


KINDS: dict[str, tuple[Callable[[int], Any], list[Step]]] = {
    "list": (a_list, LIST),
    "hash": (a_hash, HASH),
    "set": (a_set, SET),
    "zset": (a_sorted_set, SORTED_SET),
    "stream": (a_stream, STREAM),
}
small = st.integers(0, 30)
steps = st.lists(st.tuples(st.integers(0, 99), small, small), min_size=8, max_size=20)
generations = st.lists(steps, min_size=1, max_size=3)


def held(value: Any) -> tuple[bytes, list[Any]]:
    """Return everything that an image has of a value."""
    return value.encoding(), [item for piece in value.pieces(5) for item in piece]


def check_forks(kind: str, size: int, generations: list[list[tuple[int, int, int]]]) -> None:
    """Make a fork, and a fork of that, and compare both with copies. Then change the originals."""
    build, actions = KINDS[kind]
    value = original = build(size)
    for taken in generations:
        before = held(value)
        fork = value.fork()
        copy = value.copy()
        assert held(fork) == held(copy) == before
        take_steps(actions, taken, fork, copy)
        assert held(fork.copy()) == held(copy)
        assert held(value) == before
        value = fork
    for changing in (value, original):
        for taken in generations:
            take_steps(actions, taken, changing, changing.copy())


def take_steps(actions: list[Step], taken: list[tuple[int, int, int]], value: Any, copy: Any) -> None:
    for which, one, other in taken:
        action = actions[which % len(actions)]
        assert action(value, one, other) == action(copy, one, other)
        assert len(value) == len(copy)
    assert held(value) == held(copy)


@pytest.mark.sweep
@pytest.mark.parametrize("kind", KINDS)
@settings(max_examples=EXAMPLES, deadline=None)
@given(size=st.integers(1, 30), generations=generations)
def test_a_fork_behaves_like_a_copy(
    kind: str, size: int, generations: list[list[tuple[int, int, int]]]
) -> None:
    with small_parts():
        check_forks(kind, size, generations)


def test_indexes_of_a_list_do_not_depend_on_its_copies() -> None:
    with small_parts():
        original = a_list(40)
        assert original[20] == word(20)
        copy = original.copy()
        fork = original.fork()
        fork.push_right([b"last"])
        fork.take_left(1)
        assert [fork[place] for place in range(40)] == [*fork]
        assert [original[place] for place in range(40)] == [*original]
        original.take_left(1)
        assert [copy[place] for place in range(40)] == [*copy]


@pytest.mark.sweep
@pytest.mark.parametrize("kind", KINDS)
@settings(max_examples=EXAMPLES // 5, deadline=None)
@given(size=st.sampled_from([1, 127, 128, 129, 512, 513, 1024, 1025, 3000]), generations=generations)
def test_real_sizes(kind: str, size: int, generations: list[list[tuple[int, int, int]]]) -> None:
    check_forks(kind, size, generations)


# -- commands

COMMANDS: st.SearchStrategy[Args] = st.one_of([st.one_of(group) for group in GROUPS.values()])
sequences = st.lists(COMMANDS, max_size=15)


def derived(original: Local, *, forked: bool) -> Local:
    """Return the same state, made of forks or of copies of the original's values."""
    new = Local(NOW_MS)
    new.index = original.index
    new.keyspace.read_rng = random.Random(0)  # RANDOMKEY and the like choose the same in both
    new.keyspace.advance(original.keyspace.stamp_ms)
    for database in original.keyspace.used():
        target = new.keyspace.database(database.index)
        for slot, values in enumerate(database.values):
            if values:
                target.values[slot] = mine = layered(values) if forked else values.copy()
                for key, value in values.items():
                    if type(value) is not bytes:
                        mine[key] = readable(value).fork() if forked else readable(value).copy()
                deadlines = database.deadlines[slot]
                if deadlines is not None:
                    target.deadlines[slot] = layered(deadlines) if forked else deadlines.copy()
                    for key, deadline in deadlines.items():
                        target.expiry_index.add(key, deadline)
        count_again(target)
    return new


@settings(max_examples=EXAMPLES // 3, deadline=None)
@given(before=sequences, after=sequences)
def test_commands_have_the_same_effect_on_forks_and_copies(before: list[Args], after: list[Args]) -> None:
    with small_parts(few=1):
        original = Local(NOW_MS)
        for place, command in enumerate(before):
            original.reply(written_out(command, place))
        image = state(original.keyspace)
        fork = derived(original, forked=True)
        copy = derived(original, forked=False)
        for place, command in enumerate(after):
            args = written_out(command, place)
            assert fork.ask(args) == copy.ask(args), args
        assert state(fork.keyspace) == state(copy.keyspace)
        assert state(original.keyspace) == image
