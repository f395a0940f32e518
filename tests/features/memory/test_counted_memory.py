"""The estimate of the memory in use while there are few keys."""

from __future__ import annotations

from ironkv.features.memory.counted_memory import CountedMemory
from ironkv.state.keyspace.keyspace import Keyspace


def test_memory_in_use_stays_positive_after_overestimated_keys_are_deleted() -> None:
    keyspace = Keyspace()
    memory = CountedMemory(keyspace, lambda: 0, lambda: 0)
    database = keyspace.database(0)
    keys = [b"%d" % number for number in range(1_000)]
    shared = bytes(10 << 20)
    for key in keys:
        database.set(key, shared)
    assert memory.bytes() > 0
    for key in keys:
        database.remove(key)
    keyspace.before_write = lambda *_: None  # during a snapshot, no measurement corrects the estimate
    assert memory.bytes() > 0
