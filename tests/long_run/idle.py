"""Thousands of idle collections, such as the timelines of a site's users, which are written at random.

A node keeps such a collection compressed until a command unpacks it. On a full node, unpacked collections may
take an eighth of the spare memory (`features.memory.unpack_budget`). Unpacked, the collections of this file
take about a fifth of a node's whole memory, so a node whose cache has filled up keeps compressing some in
order to unpack others.

Each collection is a `ModelKey`, so the client knows the only correct reply to each write and each read.
"""

import time
import zlib
from collections.abc import Sequence
from itertools import cycle, islice
from typing import Any, Final

from ironkv.admin.client.connection import Argument, ErrorReply
from tests.long_run.clients import CheckingClient, InDoubt, NotDone, failure_of
from tests.long_run.values import Change, Hashes, Lists, ModelKey, Sets, SortedSets

OWNER: Final = "idle"
COLLECTIONS_PER_MB: Final = 4
"""Collections for each megabyte of a node's container. Unpacked, one takes about 50 kB."""
KINDS: Final = (Lists(), Sets(), SortedSets(), Hashes())
WIDTHS: Final = (64, 128, 200, 300, 400, 450, 512, 600, 700, 900, 1024)
"""Numbers of elements. Every other write adds one, which takes some collections across a limit of packing."""
FAN_OUT: Final = 16
"""Collections that one pipeline writes."""
READ_SHARE: Final = 0.25
"""Share of the turns that also read a whole collection."""


class IdleCollection(ModelKey):
    """A collection of some hundred ids."""

    def element(self, number: int) -> bytes:
        return b"%d" % (zlib.crc32(self.name.encode()) + number)

    def changes(self, step: int) -> list[Change]:
        """Return the one write of a step. The first step adds all elements at once."""
        if step > 1:
            return super().changes(step)
        value = self.value(step)
        words: list[Argument] = value
        length = self.width
        match self.kind:
            case Lists():
                command = "RPUSH"
            case Sets():
                command = "SADD"
            case SortedSets():
                command = "ZADD"
                words = value[::-1]  # ZADD wants each score before its member
            case _:
                command = "HSET"
                words = [word for pair in value.items() for word in pair]
                length = len(value)
        return [Change([command, self.name, *words], length)]


def collections_for(memory_mb: int) -> list[IdleCollection]:
    """Return the collections for leaders that have this much memory together."""
    return [
        IdleCollection(f"app:{OWNER}:{number}", kind, OWNER, width, element_bytes=10, has_deadline=False)
        for number, kind, width in zip(range(COLLECTIONS_PER_MB * memory_mb), cycle(KINDS), cycle(WIDTHS))
    ]


class IdleClient(CheckingClient):
    """The only writer of the idle collections."""

    def _create(self, key: ModelKey) -> None:
        """Create this collection and the next ones in one pipeline, because there are thousands."""
        batch = [*islice(self.uncreated, FAN_OUT)]
        self.connections.switch()
        self._write_all(batch)
        for each in batch:
            if each.step or each.step_in_doubt or each.is_spoiled:
                self.keys.append(each)
                self.uncreated.remove(each)
            else:
                time.sleep(0.05)

    def take_turn(self, key: ModelKey) -> None:
        """Write some collections at random. No read precedes these writes, so they meet compressed values."""
        chosen = self._chance.sample(self.keys, min(FAN_OUT, len(self.keys)))
        self.connections.switch()
        self._write_all([each for each in chosen if each.step_in_doubt is None and not each.is_spoiled])
        for each in chosen:
            if each.step_in_doubt is not None and not each.is_spoiled:
                with self._checking(each):
                    self._read(each)
                break  # in an outage, each read would wait for its timeout
        if self._chance.random() < READ_SHARE:
            super().take_turn(key)

    def _write_all(self, keys: Sequence[ModelKey]) -> None:
        """Take each key to its next step, in one pipeline."""
        changes = [change for key in keys for change in key.changes(key.step + 1)]
        replies: list[Any]
        try:
            replies = self.connections.pipeline([change.command for change in changes])
        except (NotDone, InDoubt) as failure:
            replies = [failure] * len(keys)
        for key, change, reply in zip(keys, changes, replies, strict=True):
            with self._checking(key), self._writing(key, key.step + 1):
                if isinstance(reply, ErrorReply):
                    raise failure_of([reply])
                if isinstance(reply, Exception):
                    raise reply
                self._require_reply(key.step + 1, reply, change.reply)
                self.counts["idle_writes"] += 1

    def shrink_to(self, memory_mb: int) -> None:
        """Check all collections, and delete those that would not fit on smaller nodes.

        The client must not be running. A collection with a write in doubt stays, because that write could
        create it again. Raises NeverHappened, NotDone, InDoubt.
        """
        count = COLLECTIONS_PER_MB * memory_mb
        if len(self.keys) <= count:
            return
        self.check_at_rest()
        surplus = {key for key in self.keys[count:] if key.step_in_doubt is None}
        self.connections.ask(["UNLINK", *(key.name for key in surplus)])
        self.connections.close()
        self.keys = [key for key in self.keys if key not in surplus]
