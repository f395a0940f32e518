"""Effects of sharding: what the leader of a shard logs by itself, as ["SHARD", encoded step].

A leader may repeat a step, or log it late. So each step names the state that it expects, and otherwise
changes nothing. A step is the only item of its entry (`slot_fence`).
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from itertools import compress, islice, repeat
from typing import Any, Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from ironkv.errors import Fault
from ironkv.message_pack import Mismatch, pack_fast, unpacker_of
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.cluster.shards import record_map
from ironkv.state.commands.scripting import effects
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.machine.shards import parts, pieces
from ironkv.state.machine.shards.shared_state import SharedState
from ironkv.state.tables.feature_level import SHARD_HISTORIES
from ironkv.state.tables.shard_map import Ranges, ShardMap, ShardMember
from ironkv.state.tables.sharding import Attempt, ImportState, ShardHistory, Sharding

log = logging.getLogger(__name__)

SHARD: Final = b"SHARD"


class Learn(Struct, tag=0, array_like=True):
    """Step that records a map of the first shard, and the histories that it had with this map."""

    map: ShardMap
    histories: tuple[ShardHistory, ...] = ()


class SharedUpdate(Struct, tag=1, array_like=True):
    """Step that records the shared state, or a piece of it, as the first shard had it at an index."""

    index: int
    image: bytes


class SetMembers(Struct, tag=2, array_like=True):
    """Step of the first shard that records the members of a shard."""

    shard: str
    members: tuple[ShardMember, ...]


class Part(Struct, tag=3, array_like=True):
    """Step of a target that stores keys. Part 0 of an attempt has none, and waits for empty slots."""

    move: int
    attempt: Attempt
    number: int
    records: list[parts.Record]
    frozen_at_ms: int = 0
    """Time of the source's state if its slots are frozen, else 0."""
    is_last: bool = False


class PartWithPiece(Part, tag=9):
    """Part that also stores a piece of a large value. It needs `feature_level.MOVES_IN_PIECES`."""

    piece: pieces.Piece | None = None


class Freeze(Struct, tag=4, array_like=True):
    """Step of a source that ends all use of the moving slots."""

    move: int


class Finish(Struct, tag=5, array_like=True):
    """Step of the first shard that changes the owner, once the target has reported a complete import."""

    move: int


class RestartMove(Struct, tag=10, array_like=True):
    """Step of the first shard that thaws the slots of a move. It needs `feature_level.RESTARTED_MOVES`."""

    move: int


class Sweep(Struct, tag=6, array_like=True):
    """Step that deletes keys of the slots that are foreign when it is applied."""

    maximum: int


ShardStep: TypeAlias = (
    Learn | SharedUpdate | SetMembers | Part | PartWithPiece | Freeze | Finish | RestartMove | Sweep
)
decode_step: Final = unpacker_of(ShardStep)  # type: ignore[arg-type,var-annotated]


def size_of_part(part: Part) -> int:
    """Return the approximate bytes of the keys and values in a part."""
    size = parts.size_of(part.records)
    if isinstance(part, PartWithPiece) and (piece := part.piece) is not None:
        size += len(piece.key) + len(piece.items) + len(piece.fragment)
    return size


def effect_of(step: ShardStep) -> list[bytes]:
    """Return the effect that logs a step."""
    return [SHARD, pack_fast(step)]


def apply_step(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [SHARD, encoded step]. Raises Fault if this version does not know the step."""
    keyspace = db.keyspace
    sharding = db.keyspace.sharding
    try:
        step: ShardStep = decode_step(item[1])
    except (ValueError, Mismatch) as error:
        raise Fault(
            f"the log holds a step of sharding that is unknown ({error}): upgrade this node"
        ) from error
    if sharding is None:
        raise Fault("the log holds a step of sharding, but the state has no shards")
    move = sharding.move
    match step:
        case Learn():
            if step.histories and keyspace.feature_level >= SHARD_HISTORIES:
                keyspace.set_sharding(sharding.with_histories(step.histories))
            record_map(keyspace, step.map)
        case SharedUpdate() if step.index >= sharding.shared_index:
            SharedState.of(keyspace).after(step.image).install(keyspace)
            keyspace.set_sharding(replace(sharding, shared_index=step.index))
        case SetMembers():
            record_map(keyspace, sharding.map.with_members(step.shard, step.members))
        case Part() if move is not None and (move.id, move.target) == (step.move, sharding.name):
            _import(db, sharding, step)
        case Freeze() if move is not None and (move.id, move.source) == (step.move, sharding.name):
            keyspace.set_sharding(replace(sharding, is_frozen=True))
        case Finish():
            record_map(keyspace, sharding.map.finished(step.move))
        case RestartMove():
            record_map(keyspace, sharding.map.restarted(step.move))
        case Sweep():
            _sweep(keyspace, sharding, step.maximum)
    return OK


def _import(db: Database, sharding: Sharding, part: Part) -> None:
    """Apply a part if it is the next one of the newest attempt."""
    keyspace = db.keyspace
    state = sharding.imported
    assert sharding.move is not None
    if keyspace.migration is not None or (state is not None and state.is_complete):
        return
    if part.number == 0 and (state is None or part.attempt > state.attempt):
        state = ImportState(part.attempt)
    if state is None or (part.attempt, part.number) != (state.attempt, state.parts):
        return
    if state.parts or not has_keys(keyspace, sharding.move.slots):
        # A key that a client of the source has seen expire must not come back here.
        keyspace.advance(part.frozen_at_ms)
        if _store(db, part):
            state = ImportState(state.attempt, state.parts + 1, part.is_last)
        else:
            state = ImportState(attempt_after(state.attempt))
    keyspace.set_sharding(replace(sharding, imported=state))


def _store(db: Database, part: Part) -> bool:
    """Store the keys of a part. Return False if it is not valid, which every replica finds equally.

    The part was made by another shard. If it stopped this node, it would stop all others and each restart.
    """
    piece = part.piece if isinstance(part, PartWithPiece) else None
    try:
        parts.store(db, part.records)
        if piece is not None:
            pieces.store(db, piece)
    except (MemoryError, RecursionError):
        raise  # other replicas may have succeeded
    except Exception as error:
        log.error(
            "move %d: part %d is not valid, so the copy is discarded: %r", part.move, part.number, error
        )
        if piece is not None:
            db.remove(piece.key)  # it may be changed only in part, and a snapshot could fail on that
        return False
    return True


def attempt_after(attempt: Attempt) -> Attempt:
    """Return the attempt by which a target discards this one. The source's next one is at least as high."""
    return attempt[0], attempt[1] + 1


def has_keys(keyspace: Keyspace, slots: Ranges) -> bool:
    """Return whether these slots hold keys, or fragments that wait for one."""
    return any(any(db.values[first : last + 1]) for db in keyspace.used() for first, last in slots)


def leftover_slots(keyspace: Keyspace, sharding: Sharding) -> Iterator[tuple[Database, int]]:
    """Yield the foreign slots that still have keys, or fragments that wait for one."""
    for db in keyspace.used():
        for first, last in sharding.foreign:
            if any(values := db.values[first : last + 1]):
                yield from zip(repeat(db), compress(range(first, last + 1), values))


def _sweep(keyspace: Keyspace, sharding: Sharding, maximum: int) -> None:
    for db, slot in leftover_slots(keyspace, sharding):
        keys = [*islice(reversed(db.values[slot]), maximum)]
        db.remove_all(keys)
        if not (maximum := maximum - len(keys)):
            return


effects.HANDLERS[SHARD] = apply_step
effects.REDIS_FORMS[SHARD] = lambda item: []  # a move changes no key of the cluster as a whole
