"""A record of the keyspace events that commands cause."""

from itertools import compress

from ironkv.resp.keyspace_events import UNANNOUNCED
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.slots import SLOTS
from ironkv.state.types.value_types import CLASS_OF
from tests.state.commands.local import Local
from tests.state.keyspace.observing import observe

Told = tuple[int, bytes, bytes]
"""Event as (database, event, key)."""


class Recorder(Local):
    """Local keyspace that records its events."""

    def __init__(self, now_ms: int | None = None) -> None:
        super().__init__(now_ms)
        self.told: list[Told] = []
        self.observer = observe(self.keyspace, self._hear)

    def _hear(self, db: Database, event: bytes, key: bytes) -> None:
        assert event in CLASS_OF or event == UNANNOUNCED, event
        self.told.append((db.index, event, key))

    def image(self) -> dict[tuple[int, bytes], list[bytes]]:
        """Return every key with its encoded value and deadline."""
        found = {}
        for db in self.keyspace.used():
            for slot in compress(range(SLOTS), db.values):
                deadlines = db.deadlines[slot]
                for key, value in db.values[slot].items():
                    mortal = {key: deadlines[key]} if deadlines and key in deadlines else None
                    found[db.index, key] = list(slot_codec.encode_slot({key: value}, mortal))
        return found
