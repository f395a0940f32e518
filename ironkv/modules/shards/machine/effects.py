"""The internal log entries of sharding, and the code that applies them.

Besides the writes of clients, a shard's leader logs *steps* of its own, as `["SHARD", encoded step]`. Most
steps belong to a *move*, which transfers hash slots from a source shard to a target shard. The source sends
the keys in batches called *parts*, *freezes* the slots (stops serving them), and sends the last changes. The
*first shard*, which keeps the slot map, then makes the target the owner. If the copy fails, or the source
gets a new leader, the copy starts over as a new *attempt*. Attempts are numbered, and the target keeps only
the keys of the highest one.

A leader may log a step twice, or too late, for example after the move was cancelled. So each step names the
state that it expects, and does nothing in any other state.

A step is always alone in its log entry. So the served slots cannot change between two writes of one entry,
and `slot_fence` needs to check them only once per entry. The numeric tags and the order of the fields are
part of the log format (design/data-format.md).
"""

import logging
from collections.abc import Iterator
from hashlib import sha1
from itertools import compress, islice, repeat
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from ironkv.errors import LOCAL_FAILURES, FatalError
from ironkv.message_pack import Mismatch, pack_fast, unpacker_of
from ironkv.modules.feeds.state.change_feeds import FEEDS
from ironkv.modules.shards.commands.shards import record_map
from ironkv.modules.shards.machine import parts, pieces
from ironkv.modules.shards.machine.shared_state import SharedState
from ironkv.modules.shards.state.former_sharding import FORMER_SHARDING
from ironkv.modules.shards.state.shard_map import ShardMap, ShardMember
from ironkv.modules.shards.state.sharding import SHARDING, Attempt, ImportState, ShardHistory, Sharding
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.scripting import effects
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.slot_ranges import Ranges, bits_of
from ironkv.state.slots import slot_of

log = logging.getLogger(__name__)

SHARD: Final = b"SHARD"


class Learn(Struct, tag=0, array_like=True):
    """Record a map that the first shard has sent, and the histories that came with it."""

    map: ShardMap
    histories: tuple[ShardHistory, ...] = ()


class SharedUpdate(Struct, tag=1, array_like=True):
    """Store a copy of the first shard's ACL users, function libraries and encoding limits.

    Encoding limits are settings such as `hash-max-listpack-entries`. `image` is the encoded copy, and may
    leave out what this shard already has (`shared_state`). `index` is the index in the first shard's log at
    which the copy was taken. This struct is both a step and the message in which the first shard sends the
    copy.
    """

    index: int
    image: bytes


class SetMembers(Struct, tag=2, array_like=True):
    """At the first shard: record the current members of a shard in the map."""

    shard: str
    members: tuple[ShardMember, ...]


class Part(Struct, tag=3, array_like=True):
    """At the target of a move: store one batch of the moving keys.

    Parts are numbered within each attempt. Part 0, the *opening*, has no keys. The target accepts part 1 only
    after part 0 has found the moving slots empty, so that no keys of an earlier attempt remain.
    """

    move: int
    attempt: Attempt
    number: int
    records: list[parts.Record]
    frozen_at_ms: int = 0
    """Cluster time of the source if its slots were frozen when it made this part, else 0."""
    is_last: bool = False
    """Whether this part completes the import. Only a part of frozen slots can be the last."""


class PartWithPiece(Part, tag=9):
    """A part that also stores a piece of a large value."""

    piece: pieces.Piece | None = None


class PartWithScripts(Part, tag=11):
    """A part that copies the source's cached Lua scripts to the target, and has no keys.

    Many clients load a script only once, and then use EVALSHA. Behind a proxy they cannot see that their keys
    have moved to another shard, so they would get NOSCRIPT there.
    """

    scripts: tuple[tuple[bytes, bool], ...] = ()
    """(Text, whether SCRIPT LOAD has added it) of each script."""


class Freeze(Struct, tag=4, array_like=True):
    """At the source of a move: stop serving the slots, so that their keys no longer change.

    The step does nothing if one of the slots has a change feed, because a feed's definition would not move to
    the target along with the keys.
    """

    move: int


class Finish(Struct, tag=5, array_like=True):
    """At the first shard: make the target the owner, after it has reported a complete import."""

    move: int


class RestartMove(Struct, tag=10, array_like=True):
    """At the first shard: give a move a new id, which thaws its slots."""

    move: int


class Sweep(Struct, tag=6, array_like=True):
    """Delete up to `maximum` keys that are left over in slots which this shard does not own.

    The step deliberately names no slots. It deletes from the slots that are neither owned nor being imported
    at the moment when it is applied. So a delayed sweep cannot delete keys that a later move has brought
    back.
    """

    maximum: int


type ShardStep = (
    Learn
    | SharedUpdate
    | SetMembers
    | Part
    | PartWithPiece
    | PartWithScripts
    | Freeze
    | Finish
    | RestartMove
    | Sweep
)
decode_step: Final = unpacker_of(ShardStep)  # type: ignore[arg-type,var-annotated]


def size_of_part(part: Part) -> int:
    """Return the approximate bytes of the keys and values in a part."""
    size = parts.size_of(part.records)
    if isinstance(part, PartWithPiece) and (piece := part.piece) is not None:
        size += len(piece.key) + len(piece.items) + len(piece.fragment)
    if isinstance(part, PartWithScripts):
        size += sum(len(text) for text, _ in part.scripts)
    return size


def effect_of(step: ShardStep) -> list[bytes]:
    """Return the effect that logs a step."""
    return [SHARD, pack_fast(step)]


def apply_step(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [SHARD, encoded step]. Raises FatalError if this version does not know the step."""
    keyspace = db.keyspace
    sharding = SHARDING.of(db.keyspace)
    try:
        step: ShardStep = decode_step(item[1])
    except (ValueError, Mismatch) as error:
        raise FatalError(
            f"the log contains an unknown sharding operation ({error}): upgrade this node"
        ) from error
    if sharding is None:
        if FORMER_SHARDING.of(keyspace) is not None:
            return OK  # the leader has logged the step behind SHARDS DISABLE, before it applied that
        raise FatalError("the log contains a sharding operation, but this cluster is not a shard")
    move = sharding.move
    match step:
        case Learn():
            if step.histories:
                keyspace.tables.replace(SHARDING, sharding.with_histories(step.histories))
            record_map(keyspace, step.map)
        case SharedUpdate() if step.index >= sharding.shared_index:
            SharedState.of(keyspace).after(step.image).install(keyspace)
            keyspace.tables.replace(SHARDING, replace(sharding, shared_index=step.index))
        case SetMembers():
            record_map(keyspace, sharding.map.with_members(step.shard, step.members))
        case Part() if move is not None and (move.id, move.target) == (step.move, sharding.name):
            _import(db, sharding, step)
        case Freeze() if move is not None and (move.id, move.source) == (step.move, sharding.name):
            if FEEDS.of(keyspace).in_slots(bits_of(move.slots)) is None:
                keyspace.tables.replace(SHARDING, replace(sharding, is_frozen=True))
        case Finish():
            record_map(keyspace, sharding.map.finished(step.move))
        case RestartMove():
            record_map(keyspace, sharding.map.restarted(step.move))
        case Sweep():
            _sweep(keyspace, sharding, step.maximum)
    return OK


def _import(db: Database, sharding: Sharding, part: Part) -> None:
    """Apply a part if it is the next one of the newest attempt. Ignore any other part."""
    keyspace = db.keyspace
    state = sharding.imported
    assert sharding.move is not None
    if keyspace.upstream is not None:
        return
    if state is not None and state.is_complete:
        # The first shard may already have made this shard the owner. A new leader of the source does not know
        # that, and opens a new attempt. Following it would delete the keys that are about to be served.
        return
    if part.number == 0 and (state is None or part.attempt > state.attempt):
        state = ImportState(part.attempt)
    if state is None or (part.attempt, part.number) != (state.attempt, state.parts):
        return
    # An attempt begins only in empty slots. Keys of an earlier attempt or move may have been deleted at the
    # source since, and would come back to life. While `parts` is 0, the sweep removes such keys, and the
    # source keeps offering the opening.
    if state.parts or not has_keys(keyspace, sharding.move.slots):
        # This shard's clock may be behind the source's. Catch up with the time of the freeze, or a key that a
        # client has seen expire at the source would be readable again here.
        keyspace.advance(part.frozen_at_ms)
        if not state.parts:
            _forget_pops(db, sharding.move.slots)
        if _store(db, part):
            state = ImportState(state.attempt, state.parts + 1, part.is_last)
        else:
            state = ImportState(attempt_after(state.attempt))
    keyspace.tables.replace(SHARDING, replace(sharding, imported=state))


def _forget_pops(db: Database, slots: Ranges) -> None:
    """Let no pop return from an earlier time in which this shard had the slots: its key may be deleted."""
    bits = bits_of(slots)
    for _, key in [*db.keyspace.tables.popped_keys.keys]:
        if bits >> slot_of(key) & 1:
            db.forget_pops(key)


def _store(db: Database, part: Part) -> bool:
    """Store the keys of a part at the target. Return False if the part is malformed.

    The data comes from another shard, so it cannot be trusted. If a malformed part raised an exception here,
    every replica would exit, and would exit again when it replays the entry after a restart. All replicas
    detect the same problem, so they can safely discard the attempt instead.
    """
    if isinstance(part, PartWithScripts):
        for text, is_loaded in part.scripts:
            effects.add_script(db, sha1(text).hexdigest().encode(), text, loaded=is_loaded)
    piece = part.piece if isinstance(part, PartWithPiece) else None
    try:
        parts.store(db, part.records)
        if piece is not None:
            pieces.store(db, piece)
    except LOCAL_FAILURES:
        raise  # these depend on the node: other replicas may succeed, so continuing would diverge
    except Exception as error:
        log.error(
            "slot move %d: part %d is not valid, so the copy is discarded: %r", part.move, part.number, error
        )
        if piece is not None:
            db.remove(piece.key)  # the value may be half changed, and a snapshot could fail to encode it
        return False
    return True


def attempt_after(attempt: Attempt) -> Attempt:
    """Return the attempt that directly follows `attempt`.

    The target keeps only the keys of the highest attempt. So to discard a partial copy, it switches to the
    following attempt by itself, without being asked by the source. The target will still accept the source's
    next attempt, because that has the same or a higher number.
    """
    return attempt[0], attempt[1] + 1


def has_keys(keyspace: Keyspace, slots: Ranges) -> bool:
    """Return whether these slots hold any keys, or fragments of a large value."""
    return any(any(db.values[first : last + 1]) for db in keyspace.used() for first, last in slots)


def leftover_slots(keyspace: Keyspace, sharding: Sharding) -> Iterator[tuple[Database, int]]:
    """Yield (database, slot) for each foreign slot that still holds keys or fragments."""
    for db in keyspace.used():
        for first, last in sharding.foreign:
            if any(values := db.values[first : last + 1]):
                yield from zip(repeat(db), compress(range(first, last + 1), values))


def _sweep(keyspace: Keyspace, sharding: Sharding, maximum: int) -> None:
    for db, slot in leftover_slots(keyspace, sharding):
        keys = [*islice(reversed(db.values[slot]), maximum)]
        db.remove_all(keys)
        maximum -= len(keys)
        if maximum == 0:
            return


effects.HANDLERS[SHARD] = apply_step
effects.REDIS_FORMS[SHARD] = lambda item: []  # a move changes no key of the cluster as a whole
