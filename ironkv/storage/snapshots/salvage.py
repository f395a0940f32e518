"""Loads what is still intact of a corrupt snapshot, and reports which hash slots have lost keys.

A snapshot stores each *slot group* of eight hash slots as an *image*, which is split into *chunks* with
separate checksums. The file may also have older images of the same slot group, from earlier snapshots
(`storage.snapshots.store`). An older image is never loaded in place of a corrupt one, because its stale
values would look current. The *manifest* is the record that describes a snapshot. A key is loaded either with
its complete value or not at all.

Only the offline tools use this module, because it reads the whole file into memory.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import product
from pathlib import Path

from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import DATABASES, Keyspace
from ironkv.state.slot_ranges import bits_of
from ironkv.state.tables import feature_level
from ironkv.storage.advice import naming_file
from ironkv.storage.integrity_check import DATA
from ironkv.storage.lmdb_pages import read_table
from ironkv.storage.snapshots.store import (
    EXTRAS,
    KEY,
    Manifest,
    Record,
    SlotGroup,
    is_intact,
    is_last,
    open_record,
)

type Image = dict[int, Record]
"""Intact records of one slot group, by chunk number."""
type ImageId = tuple[SlotGroup, int]
"""An image's slot group, and the index of the snapshot that wrote it. LMDB stores images in this order."""


@dataclass(slots=True)
class SnapshotLoss:
    """The data that is missing from a salvaged state."""

    slots: dict[int, int] = field(default_factory=dict)
    """Slots that may have lost keys, as a bit set for each database."""
    has_unknown_slots: bool = False
    """Whether the digest shows that unknown images are missing. Their slots may have stale values."""
    has_lost_tables: bool = False
    """Whether the users and the other state outside the slots are lost."""

    def add(self, database: int, first_slot: int, last_slot: int) -> None:
        self.slots[database] = self.slots.get(database, 0) | bits_of([(first_slot, last_slot)])


def load_intact_chunks(path: Path, manifest: Manifest, keyspace: Keyspace) -> SnapshotLoss:
    """Load what is intact of a snapshot at `path` into an empty keyspace. Raises FatalError."""
    loss = SnapshotLoss()
    images = _images_of(list(read_table(path / DATA, b"images")), manifest)
    extras = images.pop(EXTRAS, {}).get(0)
    digests = {group: _load_image(path, group, image, keyspace, loss) for group, image in images.items()}
    if extras is None:
        loss.has_lost_tables = True
        keyspace.tables.feature_level = feature_level.LEVEL  # the initial level would refuse later entries
    else:
        tables = b"".join(open_record(path, *extras)[1::2])
        with naming_file(path):
            slot_codec.decode_globals(keyspace, tables)
        if not loss.slots:
            nonempty = {group: digest for group, digest in digests.items() if digest}
            digest = slot_codec.digest_of_state(nonempty, tables, manifest.stamp_ms)
            loss.has_unknown_slots = digest != manifest.digest
    keyspace.advance(manifest.stamp_ms)
    keyspace.applied_index = manifest.index
    return loss


def _images_of(records: list[Record], manifest: Manifest) -> dict[SlotGroup, Image]:
    """Return the intact chunks of the image that the snapshot `manifest` uses for each slot group.

    `records` has the (key, value) pairs that could be read from the file. An image is returned without chunks
    if all of them are corrupt, or if the image may have been in an unreadable part of the file.
    """
    found: defaultdict[ImageId, Image] = defaultdict(dict)
    keys = [b"", *(key for key, _ in records), b"\xff\xff"]
    previous: ImageId = (0, 0), 0
    follows_gap = False
    for place, (stored_key, record) in enumerate(records):
        key = _verified_key(stored_key, record)
        is_in_order = keys[place] < stored_key < keys[place + 2]
        if key is None and not (is_in_order and _is_plausible(stored_key, manifest)):
            follows_gap = True
            continue
        database, group, index, chunk = KEY.unpack(key or stored_key)
        current = (database, group), index
        image = found[current]
        if key is not None:
            image[chunk] = key, record
        if follows_gap:
            for lost in _images_between(previous, current, manifest):
                found.setdefault(lost, {})
        previous = current
        follows_gap = False
    if follows_gap:
        for lost in _images_between(previous, (EXTRAS, 0), manifest):
            found.setdefault(lost, {})
    own = sorted(each for each in found if _belongs(each, manifest))
    return {group: found[group, index] for group, index in own}  # the highest index wins


def _images_between(before: ImageId, after: ImageId, manifest: Manifest) -> Iterator[ImageId]:
    """Yield the id of every image that the snapshot `manifest` may have stored in an unreadable range.

    Images are sorted by their id, which is (slot group, index of the snapshot that wrote the image). `before`
    and `after` are the readable images on both sides of the range. Nobody can tell what was between them, so
    every id that would sort there counts as lost.

    For example, if `before` is (group 3, snapshot 100), the range may have held (group 3, snapshot 250).
    `before` may then be stale, and must not be loaded.
    """
    databases = range(before[0][0], min(after[0][0] + 1, DATABASES))
    for group in product(databases, range(slot_codec.GROUPS)):
        if before < (group, manifest.index) < after:
            yield group, manifest.index


def _belongs(image: ImageId, manifest: Manifest) -> bool:
    """Return whether an image belongs to a snapshot, provided that its slot group has no newer image."""
    group, index = image
    # Every snapshot writes the state outside the slots. An older copy could bring back deleted users.
    oldest = manifest.index if group == EXTRAS else manifest.base
    return oldest <= index <= manifest.index


def _verified_key(key: bytes, record: bytes) -> bytes | None:
    """Return the LMDB key with which the record's checksum is correct, or None if the record is corrupt.

    The checksum covers the key too. If it is wrong for the stored `key`, this tries all keys that differ in
    one bit. Otherwise a flipped bit in the key would make the salvage report the wrong slots as lost.
    """
    if is_intact(key, record):
        return key
    number = int.from_bytes(key)
    candidates = ((number ^ 1 << bit).to_bytes(len(key)) for bit in range(8 * min(len(key), KEY.size)))
    return next((each for each in candidates if is_intact(each, record)), None)


def _is_plausible(key: bytes, manifest: Manifest) -> bool:
    """Return whether the LMDB key of a corrupt record could belong to this snapshot."""
    if len(key) != KEY.size:
        return False
    database, group, index, _ = KEY.unpack(key)
    exists = (database, group) == EXTRAS or (database < DATABASES and group < slot_codec.GROUPS)
    return exists and _belongs(((database, group), index), manifest)


def _load_image(path: Path, group: SlotGroup, image: Image, keyspace: Keyspace, loss: SnapshotLoss) -> bytes:
    """Load a slot group's intact chunks, add the slots of missing chunks to `loss`, and return the digest."""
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
        with naming_file(path):
            for slot, part in zip(content[::2], content[1::2], strict=True):
                loader.add(slot, part)
                last_slot = slot
            if is_last(record):
                loader.end()
                break
    else:
        loss.add(database, last_slot, slots[-1])
    return digest.value()
