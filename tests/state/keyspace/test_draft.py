"""Drafts: only the draft shows a script's changes. Its effects then give the keyspace the same state."""

import os
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ironkv.errors import CommandError
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.scripting.effects import EFFECTS, apply_effects
from ironkv.state.commands.scripting.redis_call import Context, carry_out_write
from ironkv.state.commands.table import Route, find
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.types.field_expiry import ExpiringHash
from ironkv.state.types.packing import readable
from tests.state.commands.compare import written_out
from tests.state.commands.local import Local
from tests.state.commands.strategies import ALL, GROUPS, hash_fields
from tests.state.commands.strategies.common import Args

EXAMPLES = int(os.environ.get("IRONKV_EXAMPLES", "150"))
NOW_MS = 1_800_000_000_000
READ_BY_A_GROUP = "XADD s 1-1 a 1; XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >"


def related(group: Any) -> st.SearchStrategy[tuple[list[Args], list[Args]]]:
    """Make commands before and in a script, most of them of one group so that they use the same keys."""
    own = st.one_of(group)
    each = st.one_of(own, own, own, ALL)
    return st.tuples(st.lists(each, max_size=20), st.lists(each, min_size=1, max_size=15))


def contents(keyspace: Keyspace) -> dict[tuple[int, bytes], Any]:
    """Return the value and the deadline of every live key."""
    found = {}
    for database in keyspace.used():
        for slot, values in enumerate(database.values):
            deadlines = database.deadlines[slot] or {}
            for key, value in values.items() if values else ():
                if deadlines.get(key, 1 << 62) > keyspace.stamp_ms:
                    if type(value) is ExpiringHash:
                        value = database.find(key)  # without the fields that have expired
                        if value is None:
                            continue
                    value = readable(value)
                    held = value if type(value) is bytes else [[*piece] for piece in value.pieces(1 << 20)]
                    found[database.index, key] = held, deadlines.get(key)
    return found


def write(db: Database, args: Args, context: Context) -> bool:
    """Apply a command if it is a valid write, as redis.call does. Return whether it has succeeded."""
    try:
        row = find(args)
        if row.route is not Route.WRITE or row.runs_on_leader or "noscript" in row.flags:
            return False
        if row.check is not None:
            row.check(args)
        args[0] = row.wire_name
        carry_out_write(context, row, db, args, db.keyspace.now_ms)
    except CommandError:
        return False
    return True


@pytest.mark.extended
@settings(
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
@given(steps=st.sampled_from([*GROUPS.values(), hash_fields.COMMANDS]).flatmap(related))
def test_effects_give_the_keyspace_the_state_of_the_draft(steps: tuple[list[Args], list[Args]]) -> None:
    effects_suffice(*steps)


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("before", "scripted"),
    [
        (READ_BY_A_GROUP, "XACK s g 1-1"),
        (READ_BY_A_GROUP, "XCLAIM s g c 0 1-1 IDLE 5000"),
        (READ_BY_A_GROUP, "XAUTOCLAIM s g c 0 0"),
        (READ_BY_A_GROUP, "XADD s 2-1 a 1; XREADGROUP GROUP g c STREAMS s >"),
        ("LPUSH k 1", "LPUSH k 2; DEL k; LPUSH k 3"),
        ("LPUSH k 1", "LPUSH k 2; RENAME k l; LPUSH k 3; LPUSH l 4"),
        ("LPUSH k 1", "LPUSH k 2; FLUSHDB; LPUSH k 3"),
        ("LPUSH k 1; LPUSH l 1", "LPUSH k 2; SWAPDB 0 1; LPUSH k 3; LPUSH l 3"),
        ("HSET h f v", "HSET h g v; HPEXPIRE h 5000 FIELDS 1 f; HSET h i v"),
        ("LPUSH k 1", "SWAPDB 0 1; INCR k"),
        ("", "BITFIELD b OVERFLOW FAIL INCRBY u2 0 9; RENAME b c"),
        ("SET k v PX 5000", "PERSIST k"),
        ("SET k v PX 5000", "GETEX k PERSIST"),
        ("HSETEX h PX 5000 FIELDS 1 f v", "HPERSIST h FIELDS 1 f"),
        ("HSETEX h PX 5000 FIELDS 1 f v", "HGETEX h PX 7000 FIELDS 1 f"),
        ("HSETEX h PX 1 FIELDS 1 f v", "HSETNX h f w; HEXPIRE h 5 FIELDS 1 f"),
        ("HSETEX h PX 1 FIELDS 1 f v; HSET h g w", "HSETEX h KEEPTTL FIELDS 1 EX 5; RENAME h i"),
        ("HSETEX h PX 1 FIELDS 1 f v; HSET h g w", "HDEL h g"),
        ("", "SET a v EX x EX 100; RENAME a b"),
        ("SET a v", "GETEX a PX x PX 100; MSETEX 1 PX v PX x PX 5; SET a EX IFEQ v PX 7"),
        ("SET a 1", "INCREX a BYINT 2 ENX EX 5; INCREX a UBOUND 3 SATURATE PX 9"),
        ("HSET h EX 5", "HGETDEL h FIELDS 1 EX; HSETEX h EX 5 FIELDS 2 EX 5 PX 6"),
    ],
)
def test_effects_include_every_change(before: str, scripted: str) -> None:
    effects_suffice(
        *([line.encode().split() for line in text.split("; ") if line] for text in (before, scripted))
    )


def effects_suffice(before: list[Args], scripted: list[Args]) -> None:
    """Assert that the effects repeat a draft's changes, and that the draft left the keyspace unchanged."""
    local = Local(NOW_MS - 1)
    for place, words in enumerate(before):
        local.reply(written_out(words, place))
    keyspace = local.keyspace
    was = contents(keyspace)
    draft = Draft(keyspace, NOW_MS, 7)
    context = Context()
    for place, words in enumerate(scripted):
        write(draft.database(0), written_out(words, place), context)
    assert contents(keyspace) == was, "the keyspace below was changed"
    shown = contents(draft)
    keyspace.advance(NOW_MS)
    keyspace.applying = True
    apply_effects(keyspace.database(0), [EFFECTS, context.effects], NOW_MS)
    assert contents(keyspace) == shown


@pytest.mark.extended
@settings(
    max_examples=2 * EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
@given(steps=st.sampled_from([*GROUPS.values(), hash_fields.COMMANDS]).flatmap(related))
def test_a_write_that_fails_has_changed_nothing(steps: tuple[list[Args], list[Args]]) -> None:
    """Such a write is not among the effects, so a change would remain on the draft alone."""
    before, scripted = steps
    local = Local(NOW_MS)
    for place, words in enumerate(before):
        local.reply(written_out(words, place))
    draft = Draft(local.keyspace, NOW_MS, 7)
    shown = contents(draft)
    for place, words in enumerate(scripted):
        has_succeeded = write(draft.database(0), written_out(words, place), Context())
        was = shown
        shown = contents(draft)
        assert has_succeeded or shown == was


def test_a_draft_keeps_the_leaders_view_of_its_start():
    """A script's thread reads the view while the event loop changes it."""
    keyspace = Keyspace()
    keyspace.check_deadlines_with(print)
    keyspace.note_level_remedy("upgrade node3")
    draft = Draft(keyspace, 0, 1)
    keyspace.check_deadlines_with(None)
    keyspace.note_level_remedy("")
    assert draft.leader_view.check_deadline is print
    assert draft.leader_view.level_remedy == "upgrade node3"
