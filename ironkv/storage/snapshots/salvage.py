"""Salvage of a damaged snapshot: loads its intact chunks, and names the slots of the others.

Each key is loaded with its whole value or not at all. An older image never takes the place of a damaged one,
because its values would pass for current. Only offline tools use this. It holds the records in memory.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeAlias

from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import DATABASES, Keyspace
from ironkv.state.slot_ranges import bits_of
from ironkv.state.tables import feature_level
from ironkv.storage.snapshots.store import (
    EXTRAS,
    KEY,
    Group,
    Manifest,
    Record,
    SnapshotStore,
    is_intact,
    is_last,
    open_record,
)

Image: TypeAlias = dict[int, Record]
"""Intact records of one group, by the numbers of their chunks."""


@dataclass(slots=True)
class SnapshotLoss:
    """What a salvaged state lacks."""

    slots: dict[int, int] = field(default_factory=dict)
    """Slots that may have lost keys, as a bit set for each database."""
    has_unknown_slots: bool = False
    """Whether images are missing whose slots are unknown. These slots may show an older image."""
    has_lost_tables: bool = False
    """Whether the users and the other state outside the slots are lost."""

    def add(self, database: int, first_slot: int, last_slot: int) -> None:
        self.slots[database] = self.slots.get(database, 0) | bits_of([(first_slot, last_slot)])


def load_intact_chunks(snapshots: SnapshotStore, manifest: Manifest, keyspace: Keyspace) -> SnapshotLoss:
    """Fill an empty keyspace with what is left of a snapshot. Raises Fault."""
    loss = SnapshotLoss()
    images = _images_of(snapshots, manifest, loss)
    extras = images.pop(EXTRAS, {}).get(0)
    digests = {
        group: _load_image(snapshots.path, group, image, keyspace, loss) for group, image in images.items()
    }
    if extras is None:
        loss.has_lost_tables = True
        keyspace.tables.feature_level = feature_level.LEVEL  # the initial level would refuse later entries
    else:
        tables = b"".join(open_record(snapshots.path, *extras)[1::2])
        slot_codec.decode_globals(keyspace, tables)
        if not loss.slots:
            held = {group: digest for group, digest in digests.items() if digest}
            digest = slot_codec.digest_of_state(held, tables, manifest.stamp_ms)
            loss.has_unknown_slots = digest != manifest.digest
    keyspace.advance(manifest.stamp_ms)
    keyspace.applied_index = manifest.index
    return loss


def _images_of(snapshots: SnapshotStore, manifest: Manifest, loss: SnapshotLoss) -> dict[Group, Image]:
    """Return the image of each group. It is empty if all its chunks are damaged."""
    found: defaultdict[tuple[Group, int], Image] = defaultdict(dict)
    records = snapshots.all_records()
    keys = [b"", *(key for key, _ in records), b"\xff\xff"]
    for place, (stored_key, record) in enumerate(records):
        key = _verified_key(stored_key, record)
        if key is None and not (_is_valid(stored_key) and keys[place] < stored_key < keys[place + 2]):
            loss.has_unknown_slots = True
            continue
        database, group, index, chunk = KEY.unpack(key or stored_key)
        # Older tables would bring back deleted users. Each snapshot writes its own.
        oldest = manifest.index if (database, group) == EXTRAS else manifest.base
        if oldest <= index <= manifest.index:
            image = found[(database, group), index]
            if key is not None:
                image[chunk] = key, record
    return {group: found[group, index] for group, index in sorted(found)}  # the highest index wins


def _verified_key(key: bytes, record: bytes) -> bytes | None:
    """Return the key with which a record's checksum is right, or None.

    The key may have a flipped bit. It would then name other slots than those that are concerned.
    """
    if is_intact(key, record):
        return key
    number = int.from_bytes(key)
    candidates = ((number ^ 1 << bit).to_bytes(len(key)) for bit in range(8 * min(len(key), KEY.size)))
    return next((each for each in candidates if is_intact(each, record)), None)


def _is_valid(key: bytes) -> bool:
    if len(key) != KEY.size:
        return False
    database, group = SnapshotStore.group_of(key)
    return (database, group) == EXTRAS or (database < DATABASES and group < slot_codec.GROUPS)


def _load_image(path: Path, group: Group, image: Image, keyspace: Keyspace, loss: SnapshotLoss) -> bytes:
    """Load the chunks of a group, note the slots in their gaps, and return the digest of these chunks."""
    database = group[0]
    slots = slot_codec.slots_of(group[1])
    loader = slot_codec.SlotLoader(keyspace.database(database))
    digest = slot_codec.GroupDigest()
    last_slot = slots[0]
    for number, (key, record) in sorted(image.items()):
        content = open_record(path, key, record)
        if number > 0 and number - 1 not in image:
            loss.add(database, last_slot, content[0] if content else slots[-1])
            loader.skip_gap()
        digest.add(content)
        for slot, part in zip(content[::2], content[1::2], strict=True):
            loader.add(slot, part)
            last_slot = slot
        if is_last(record):
            loader.end()
            break
    else:
        loss.add(database, last_slot, slots[-1])
    return digest.value()
