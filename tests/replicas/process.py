"""Replica in a process of its own: applies the entries that it receives, and reports the results.

Messages are msgpack: ["begin"], ["apply", data], ["image"] and ["load", image]. Each gets a reply.
"""

from __future__ import annotations

import sys
from hashlib import blake2b
from typing import Any

import msgpack

from ironkv.resp.replies import encode
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.observers import Cause
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine


class Replica:
    """A state machine that can export and load an image, and start anew."""

    def __init__(self) -> None:
        self.machine = StateMachine()

    def begin(self) -> str:
        self.machine = StateMachine()
        return "begun"

    def apply(self, data: bytes) -> list[Any]:
        """Return [digest of the state, [reply on the wire, …]]."""
        machine = self.machine
        stamp_ms, items = entry_codec.decode(data)
        replies = machine.run(machine.applied + 1, stamp_ms, items)
        return [self.digest(), [encode(reply, 2) for reply in replies]]

    def digest(self) -> bytes:
        """Return a digest like `slot_codec.digest_of_keyspace`, but faster for small states."""
        found = blake2b()
        for index, slot, part in self._parts():
            found.update(b"%d/%d/" % (index, slot) + part)
        keyspace = self.machine.keyspace
        found.update(slot_codec.encode_globals(keyspace) + b"%d" % keyspace.stamp_ms)
        return found.digest()

    def _parts(self) -> list[tuple[int, int, bytes]]:
        return [
            (database.index, slot, part)
            for database in self.machine.keyspace.used()
            for slot, values in enumerate(database.values)
            if values
            for part in slot_codec.encode_slot(values, database.deadlines[slot])
        ]

    def image(self) -> list[Any]:
        keyspace = self.machine.keyspace
        return [self.machine.applied, keyspace.stamp_ms, slot_codec.encode_globals(keyspace), self._parts()]

    def load(self, image: list[Any]) -> str:
        applied, stamp_ms, extras, parts = image
        new = Keyspace()
        new.stamp_ms = stamp_ms
        new.applied_index = applied
        slot_codec.decode_globals(new, extras)
        slots: dict[tuple[int, int], list[bytes]] = {}
        for index, slot, part in parts:
            slots.setdefault((index, slot), []).append(part)
        for (index, slot), held in slots.items():
            slot_codec.decode_slot(new.database(index), slot, held)
        self.machine = StateMachine()
        self.machine.keyspace.adopt(new, Cause.SNAPSHOT)
        self.machine.applied = applied
        return "loaded"


def main() -> None:
    replica = Replica()
    output = sys.stdout.buffer
    pipe = sys.stdin.buffer.raw  # type: ignore[attr-defined]  # unbuffered: returns what there is
    for name, *arguments in msgpack.Unpacker(pipe, raw=False, max_buffer_size=1 << 30):
        output.write(msgpack.packb(getattr(replica, name)(*arguments)))
        output.flush()


if __name__ == "__main__":
    main()
