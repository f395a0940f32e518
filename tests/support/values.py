"""Values of each type, in their packed and unpacked forms."""

import random
from typing import Any

from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.slots import slot_of
from ironkv.state.types.packing import PackedValue
from tests.state.commands.strategies.common import Args

IDS = random.Random(0).sample(range(1_000_000, 900_000_000), 300)
ELEMENTS = {"RPUSH": "{0}", "SADD": "{0}", "HSET": "{0} 1", "ZADD": "{0} {0}"}
NOW_MS = 1_800_000_000_000


def fill(command: str, key: str = "k") -> str:
    return f"{command} {key} " + " ".join(map(ELEMENTS[command].format, IDS))


def state(keyspace: Keyspace) -> dict[tuple[int, int], list[bytes]]:
    """Return the image of every slot that has keys."""
    return {
        (database.index, slot): [*slot_codec.encode_slot(values, database.deadlines[slot])]
        for database in keyspace.used()
        for slot, values in enumerate(database.values)
        if values
    }


def words(line: str) -> Args:
    return line.encode().split()


def stored(keyspace: Keyspace, key: bytes = b"k", index: int = 0) -> Any:
    return keyspace.database(index).values[slot_of(key)][key]


def structures(keyspace: Keyspace) -> int:
    """Count the collections that are not packed."""
    values = (value for db in keyspace.used() for slot in db.values for value in slot.values())
    return sum(type(value) not in (bytes, PackedValue) for value in values)


def applied(*items: Any, machine: StateMachine | None = None) -> StateMachine:
    machine = machine or StateMachine()
    machine.run(machine.applied + 1, NOW_MS, [words(each) if type(each) is str else each for each in items])
    assert not machine.failures
    return machine
