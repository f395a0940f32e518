"""Effects of sharding: what the leader of a shard logs by itself, as ["SHARD", encoded step].

A leader may repeat a step, or log it late. So each step names the state that it expects, and otherwise
changes nothing. A step is the only item of its entry (`fence`).
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import compress, islice
from typing import Any, Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from ironkv.commands.cluster.shards import record_map
from ironkv.commands.scripting import effects
from ironkv.errors import Fault
from ironkv.keyspace.feature_level import SHARD_HISTORIES
from ironkv.keyspace.keyspace import Database
from ironkv.keyspace.shard_map import Member, ShardMap, slots_in
from ironkv.keyspace.sharding import Attempt, Import, ShardHistory, Sharding
from ironkv.message_pack import Mismatch, pack_fast, unpacker_of
from ironkv.resp.replies import OK, Reply
from ironkv.shards import parts
from ironkv.shards.shared_state import SharedState

SHARD: Final = b"SHARD"


class Learn(Struct, tag=0, array_like=True):
    """Step that records a map of the first shard, and the histories that it had with this map."""

    map: ShardMap
    histories: tuple[ShardHistory, ...] = ()


class Share(Struct, tag=1, array_like=True):
    """Step that records the shared state, or a piece of it, as the first shard had it at an index."""

    index: int
    image: bytes


class Members(Struct, tag=2, array_like=True):
    """Step of the first shard that records the members of a shard."""

    shard: str
    members: tuple[Member, ...]


class Part(Struct, tag=3, array_like=True):
    """Step of a target that stores keys. Part 0 of an attempt has none, and waits for empty slots."""

    move: int
    attempt: Attempt
    number: int
    records: list[parts.Record]
    frozen_at_ms: int = 0
    """Time of the source's state if its slots are frozen, else 0."""
    is_last: bool = False


class Freeze(Struct, tag=4, array_like=True):
    """Step of a source that ends all use of the moving slots."""

    move: int


class Finish(Struct, tag=5, array_like=True):
    """Step of the first shard that changes the owner, once the target has reported a complete import."""

    move: int


class Sweep(Struct, tag=6, array_like=True):
    """Step that deletes keys of the slots that are foreign when it is applied."""

    maximum: int


Step: TypeAlias = Learn | Share | Members | Part | Freeze | Finish | Sweep
decode_step: Final = unpacker_of(Step)  # type: ignore[arg-type,var-annotated]


def effect_of(step: Step) -> list[bytes]:
    """Return the effect that logs a step."""
    return [SHARD, pack_fast(step)]


def apply_step(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply [SHARD, encoded step]. Raises Fault if this version does not know the step."""
    keyspace, sharding = db.keyspace, db.keyspace.sharding
    try:
        step: Step = decode_step(item[1])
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
        case Share() if step.index >= sharding.shared_index:
            SharedState.of(keyspace).after(step.image).install(keyspace)
            keyspace.set_sharding(replace(sharding, shared_index=step.index))
        case Members():
            record_map(keyspace, sharding.map.with_members(step.shard, step.members))
        case Part() if move is not None and (move.id, move.target) == (step.move, sharding.name):
            _import(db, sharding, step)
        case Freeze() if move is not None and (move.id, move.source) == (step.move, sharding.name):
            keyspace.set_sharding(replace(sharding, is_frozen=True))
        case Finish():
            record_map(keyspace, sharding.map.finished(step.move))
        case Sweep():
            _sweep(db, sharding, step.maximum)
    return OK


def _import(db: Database, sharding: Sharding, part: Part) -> None:
    """Apply a part if it is the next one of the newest attempt."""
    keyspace, state = db.keyspace, sharding.imported
    assert sharding.move is not None
    if keyspace.migration is not None or (state is not None and state.is_complete):
        return
    if part.number == 0 and (state is None or part.attempt > state.attempt):
        state = Import(part.attempt)
    if state is None or (part.attempt, part.number) != (state.attempt, state.parts):
        return
    if state.parts or not any(map(db.values.__getitem__, slots_in(sharding.move.slots))):
        # A key that a client of the source has seen expire must not come back here.
        keyspace.advance(part.frozen_at_ms)
        parts.store(db, part.records)
        state = Import(state.attempt, state.parts + 1, part.is_last)
    keyspace.set_sharding(replace(sharding, imported=state))


def leftover_slots(db: Database, sharding: Sharding) -> Iterator[int]:
    """Yield the foreign slots that still have keys."""
    for first, last in sharding.foreign:
        if any(values := db.values[first : last + 1]):
            yield from compress(range(first, last + 1), values)


def _sweep(db: Database, sharding: Sharding, maximum: int) -> None:
    for slot in leftover_slots(db, sharding):
        keys = [*islice(reversed(db.values[slot]), maximum)]
        db.remove_all(keys)
        if not (maximum := maximum - len(keys)):
            return


effects.HANDLERS[SHARD] = apply_step
effects.REDIS_FORMS[SHARD] = lambda item: []  # a move changes no key of the cluster as a whole
