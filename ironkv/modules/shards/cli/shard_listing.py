"""Describes a shard for `ironkv dump`: its slots, and the internal sharding entries in its log."""

from typing import Any, Final

from ironkv.cli.offline.state_listing import StateListing
from ironkv.message_pack import Mismatch
from ironkv.modules.shards.machine import effects, parts
from ironkv.modules.shards.state.sharding import SHARDING, Sharding
from ironkv.state.commands.scripting.effects import EFFECTS
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.slot_ranges import format_ranges


def facts(keyspace: Keyspace) -> dict[str, dict[str, object]]:
    """Return the section `shard` of an overview; nothing without shards."""
    if (sharding := SHARDING.of(keyspace)) is None:
        return {}
    db = keyspace.database(0)
    slots = (
        "none: this shard is not in the slot map"
        if sharding.own is None
        else format_ranges(sharding.own.slots)
    )
    history = sharding.history_of(sharding.token)
    section = {
        "name": sharding.name,
        "history": "original" if history is None else f"{history.name}, since map version {history.place}",
        "slots": slots or "none",
        "map version": sharding.map.version,
        "shards": ", ".join(shard.name for shard in sharding.map.shards),
        "move": _move(sharding),
        "keys of other slots": len(db) - db.key_count(),
    }
    return {"shard": section}


def _move(sharding: Sharding) -> str:
    if (move := sharding.move) is None:
        return "none"
    if move.source == sharding.name:
        state = "frozen" if sharding.is_frozen else "served"
    else:
        state = "imported" if sharding.is_undecided else "importing"
    return f"{move.id}: slots {format_ranges(move.slots)} from {move.source} to {move.target}, {state}"


def words_for(item: list[Any]) -> list[bytes]:
    """Return a readable form of a log item that holds binary sharding data, or `[]` for any other item."""
    if item[0] == EFFECTS and len(item) == 2:
        return step_in(item[1])
    if item[0] == b"SHARDS" and item[1].upper() == b"JOIN":
        return [*item[:4], b"(map)"]
    return []


def step_in(items: list[Any]) -> list[bytes]:
    """Return a readable form of `items` if they are one internal sharding operation, else `[]`."""
    if not (len(items) == 1 and type(items[0]) is list and items[0][0] == effects.SHARD):
        return []
    try:
        words = _words(effects.decode_step(items[0][1]))
    except ValueError, Mismatch:  # of a newer version
        words = ["unknown"]
    return [effects.SHARD, *(word.encode() for word in words)]


def _words(step: effects.ShardStep) -> list[str]:
    match step:
        case effects.Learn():
            owners = (f"{each.name}={format_ranges(each.slots)}" for each in step.map.shards)
            return ["map", f"version={step.map.version}", *owners, f"moves={len(step.map.moves)}"]
        case effects.SharedUpdate():
            return ["users and functions", f"index={step.index}"]
        case effects.SetMembers():
            return ["members", step.shard, *(f"{each.id}={each.host}:{each.port}" for each in step.members)]
        case effects.Part():
            size = f"bytes={parts.size_of(step.records)}"
            return [
                "last part" if step.is_last else "part",
                f"move={step.move}",
                f"number={step.number}",
                size,
            ]
        case effects.Freeze():
            return ["freeze", f"move={step.move}"]
        case effects.Finish():
            return ["finish", f"move={step.move}"]
        case effects.RestartMove():
            return ["restart", f"move={step.move}"]
        case effects.Sweep():
            return ["sweep", f"maximum={step.maximum}"]


LISTING: Final = StateListing(facts, words_for, own_names=(effects.SHARD, b"SHARDS"))
