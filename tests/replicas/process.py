"""Replica in a process of its own: applies the entries that it receives, and reports the results.

Each message is msgpack for a call of a method of `Replica`, such as ["apply", data], and gets a reply.
"""

import os
import subprocess
import sys
from collections.abc import Mapping
from hashlib import blake2b
from pathlib import Path
from typing import Any

import msgpack

import ironkv
from ironkv.resp.replies import encode
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.observers import Cause
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.types import packing


class Replica:
    """A state machine that can export and load an image, and start anew."""

    def __init__(self) -> None:
        self.machine = StateMachine()

    def begin(self) -> str:
        self.machine = StateMachine()
        return "begun"

    def apply(self, data: bytes) -> list[Any]:
        """Return [digest of the state, [reply on the wire, …]]."""
        replies = self.run(data)
        return [self.digest(), replies]

    def run(self, data: bytes) -> list[bytes]:
        """Apply an entry, and return its replies on the wire."""
        machine = self.machine
        replies = machine.run(machine.applied + 1, *entry_codec.decode_all(data))
        return [encode(reply, 2) for reply in replies]

    def pack(self) -> None:
        keyspace = self.machine.keyspace
        keyspace.pack_oldest()
        keyspace.compress_down_to(0)

    def package(self) -> str:
        return ironkv.__file__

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


class ReplicaProcess:
    """Connection to the process of a `Replica`."""

    def __init__(self, environment: Mapping[str, str], package: Path | None = None) -> None:
        """Start the process. `package` is a directory with the code of another version of IronKV."""
        self._process = subprocess.Popen(
            [sys.executable, "-m", __name__],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=package,  # Python looks there first
            env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path), **environment},
            bufsize=0,  # with a buffer, a read would wait until it is full
        )
        self._unpacker = msgpack.Unpacker(self._process.stdout, max_buffer_size=1 << 30)

    def send(self, *message: Any) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(msgpack.packb(message))
        self._process.stdin.flush()

    def receive(self) -> Any:
        return self._unpacker.unpack()

    def ask(self, *message: Any) -> Any:
        self.send(*message)
        return self.receive()

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()


def main() -> None:
    vars(packing)["SMALL_ITEMS"] = 4  # so that the short collections of the tests are compressed, too
    replica = Replica()
    output = sys.stdout.buffer
    pipe = sys.stdin.buffer.raw  # type: ignore[attr-defined]  # unbuffered: returns what there is
    for name, *arguments in msgpack.Unpacker(pipe, raw=False, max_buffer_size=1 << 30):
        output.write(msgpack.packb(getattr(replica, name)(*arguments)))
        output.flush()


if __name__ == "__main__":
    main()
