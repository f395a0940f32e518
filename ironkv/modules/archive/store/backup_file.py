r"""Backup file format: the records of one snapshot. A reader rejects an incomplete or damaged file.

A snapshot stores its data as *records* under binary keys. Its *manifest* describes it, with the log index and
a digest of the data.

    file    = "IRONKV BACKUP 1\n" | frame …
    frame   = length u32 | crc32 u32 | body                    (big-endian; the crc covers the body)
    bodies  = msgpack {manifest, cluster, version, made_ms, ancestry}   first body
              msgpack [key, record, key, record, …]       any number, with the snapshot's records
              msgpack {records, sha256}                   last body: record count, hash of all bodies before
"""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from itertools import chain, groupby
from pathlib import Path
from struct import Struct
from typing import TYPE_CHECKING, Any, Final

import msgspec
from isal.isal_zlib import crc32

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Client, InvalidReply, Reply
from ironkv.admin.client.snapshot_wait import SnapshotWait
from ironkv.errors import FatalError, check_format
from ironkv.message_pack import UnpackError, pack, unpack
from ironkv.modules.shards.state.sharding import SHARDING, Sharding
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.slot_codec import GROUPS, KeyLoader, SlotLoader, table_in
from ironkv.state.tables.table import Table
from ironkv.storage.advice import naming_file
from ironkv.storage.origins import Ancestry
from ironkv.storage.snapshots.store import (
    EXTRAS,
    Manifest,
    Record,
    SlotGroup,
    SnapshotStore,
    check_level,
    check_whole,
    loading,
    open_record,
)
from ironkv.system import transit

if TYPE_CHECKING:
    from _typeshed import SupportsRead, SupportsWrite

type Report = Callable[[str, float | None], None]
"""Receiver of progress, as in `cli.output`."""
MAGIC: Final = b"IRONKV BACKUP 1\n"
_HEAD: Final = Struct(">II")
FRAME_MAX: Final = 1 << 30
PART_BYTES: Final = 1 << 20
"""Bytes of the file that `load_in_parts` decodes together, unless a single slot group is larger."""


@dataclass(frozen=True, slots=True)
class Header:
    manifest: Manifest
    cluster: str
    version: str
    """Version of the node that was backed up."""
    made_ms: int
    """Wall-clock time in ms. It only tells people when the backup was made."""
    ancestry: Ancestry = Ancestry()  # noqa: RUF009


class Writer:
    """Backup writer: writes frames to a stream. The file is complete after `finish`."""

    def __init__(self, out: SupportsWrite[bytes], header: Header) -> None:
        self._out = out
        self._out.write(MAGIC)
        self._sum = sha256()
        self.records = 0
        self._frame(
            {
                "manifest": header.manifest.packed(),
                "cluster": header.cluster,
                "version": header.version,
                "made_ms": header.made_ms,
                "ancestry": msgspec.json.encode(header.ancestry),
            }
        )

    def _frame(self, content: object) -> None:
        body: bytes = pack(content)
        self._sum.update(body)
        self._out.write(_HEAD.pack(len(body), crc32(body)) + body)

    def add(self, flat: list[bytes]) -> None:
        """Write one frame of records: key, record, key, record …."""
        self.records += len(flat) // 2
        self._frame(flat)

    def finish(self) -> None:
        self._frame({"records": self.records, "sha256": self._sum.digest()})


class Reader:
    """Backup reader: verifies every frame. Raises FatalError if the file is damaged or incomplete.

    It reads `stream` once and in order, so that may be a pipe. `name` is for messages.
    """

    def __init__(self, stream: SupportsRead[bytes], name: str) -> None:
        self.name = name
        self._file = stream
        self._sum = sha256()
        first_line = stream.read(len(MAGIC))
        if match := re.match(rb"IRONKV BACKUP (\d+)", first_line):
            check_format(name, int(match[1]), 1)
        if first_line != MAGIC:
            cause = transit.change_in_transit(first_line + stream.read(transit.HEAD_BYTES))
            raise FatalError(
                f"{name} is not an IronKV backup: {cause or 'name a file that `ironkv backup` has written'}"
            )
        self.offset = len(MAGIC)
        """Number of bytes that have been read."""
        self.header = self._header(self._frame())

    def _frame(self) -> Any:
        at = self.offset
        head = self._file.read(_HEAD.size)
        if len(head) < _HEAD.size:
            raise self._damaged(f"is truncated at byte {at}: the backup is incomplete")
        length, crc = _HEAD.unpack(head)
        body = self._file.read(length) if length <= FRAME_MAX else b""
        self.offset += _HEAD.size + len(body)
        if len(body) < length <= FRAME_MAX:
            raise self._damaged(f"is truncated at byte {self.offset}: the backup is incomplete")
        if len(body) < length or crc32(body) != crc:
            raise self._damaged(f"is corrupt at byte {at} (checksum mismatch)")
        try:
            content = unpack(body)
        except (ValueError, UnpackError) as error:  # the crc of an empty frame matches zeros
            raise self._damaged(f"is corrupt at byte {at}: {error}") from error
        if type(content) is not dict or "sha256" not in content:
            self._sum.update(body)
        return content

    def _damaged(self, finding: str) -> FatalError:
        return FatalError(f"{self.name} {finding}. Copy the file again, or use another backup")

    def _header(self, plain: Any) -> Header:
        try:
            with naming_file(self.name):
                manifest = Manifest.unpacked(plain["manifest"])
            ancestry = msgspec.json.decode(plain.get("ancestry", b"{}"), type=Ancestry)
            return Header(manifest, plain["cluster"], plain["version"], plain["made_ms"], ancestry)
        except (TypeError, LookupError, msgspec.MsgspecError) as error:
            raise FatalError(
                f"{self.name} does not begin with a backup header, so it cannot be restored: use another "
                "backup"
            ) from error

    def records(self) -> Iterator[list[Record]]:
        """Yield all records in batches.

        Raises FatalError after the last batch if the file is not complete.
        """
        count = 0
        while True:
            content = self._frame()
            if type(content) is dict:
                break
            count += len(content) // 2
            yield list(zip(content[::2], content[1::2], strict=True))
        if content.get("records") != count or content.get("sha256") != self._sum.digest():
            raise self._damaged("is incomplete: the record count or the hash at its end does not match")
        if self._file.read(1):
            raise FatalError(
                f"{self.name} has extra data after the end of the backup, so the file may be corrupt: copy "
                "it again, or use another backup"
            )


def is_current(client: Client) -> bool:
    """Wait until a node has applied all writes acknowledged so far. Return False if it has no majority.

    Asking whether the node is the leader would not be enough. A new leader may not have applied the end of
    its log yet, and a leader that is cut off may have been replaced. So this sends IRONKV ENTRIES, which runs
    a ReadIndex round. Raises ErrorReply, InvalidReply or OSError.
    """
    match client.call("IRONKV", "ENTRIES", 0):  # no log has an entry 0, so none is sent
        case [bytes(), int(is_confirmed), *_]:
            return bool(is_confirmed)
    raise not_a_reply("IRONKV ENTRIES")


def not_a_reply(command: str) -> InvalidReply:
    """Return the error for an answer that does not have the form of a node's reply to `command`."""
    return InvalidReply(
        f"the server's answer is not a reply to {command}: check that the server is an IronKV node"
    )


def take_snapshot(node: Access, client: Client, report: Report) -> Reply:
    """Make the node take a snapshot, and return its reply for `fetch`. Raises the errors of `fetch`."""
    report_share = partial(report, "waiting for the snapshot")
    report_share(0.0)
    return SnapshotWait(node, report_share).call(client, "IRONKV", "BACKUP", "WITHANCESTRY")


def fetch(
    client: Client, begun: Any, out: SupportsWrite[bytes], report: Report
) -> tuple[Manifest, Sharding | None]:
    """Download the snapshot that `take_snapshot` has made, and write it to `out` as a backup file.

    `begun` is the result of `take_snapshot`. Return the snapshot's manifest, and its sharding state, which is
    None without shards. Raises ErrorReply, InvalidReply or OSError.
    """
    if not isinstance(begun, list) or len(begun) != 4:
        raise InvalidReply(
            "the server may not be an IronKV node, because its answer is not a reply to IRONKV BACKUP: "
            f"{begun!r:.80}"
        )
    packed, cluster, version, packed_ancestry = begun
    manifest = Manifest.unpacked(packed)
    ancestry = msgspec.json.decode(packed_ancestry, type=Ancestry)
    made_ms = time.time_ns() // 1_000_000
    writer = Writer(out, Header(manifest, cluster.decode(), version.decode(), made_ms, ancestry))
    after = b""
    extras: list[Record] = []
    while True:
        flat: Any = client.call("IRONKV", "RECORDS", manifest.index, after)
        if not flat:
            break
        writer.add(flat)
        extras += (each for each in zip(flat[::2], flat[1::2], strict=True) if _is_extra(each))
        after = flat[-2]
        report("reading the snapshot", min(0.99, after[0] / 255 + int.from_bytes(after[1:3], "big") / 2048))
    writer.finish()
    return manifest, sharding_of(Path(cluster.decode()), extras)


def _is_extra(record: Record) -> bool:
    return SnapshotStore.group_of(record[0]) == EXTRAS


def sharding_of(path: Path, extras: list[Record]) -> Sharding | None:
    """Return a snapshot's sharding state, or None. `extras` has the snapshot's records that hold no keys."""
    return table_of(SHARDING, path, extras)


def table_of[T](table: Table[T], path: Path, extras: list[Record]) -> T:
    """Return one table of a snapshot. `extras` has the snapshot's records that hold no keys."""
    image = b"".join(part for record in extras for part in open_record(path, *record)[1::2])
    with naming_file(path):
        return table_in(table, image)


def read_sharding(reader: Reader) -> Sharding | None:
    """Return a backup's sharding state, or None, without loading its keys. Raises FatalError."""
    records = chain.from_iterable(reader.records())
    return sharding_of(Path(reader.name), [*filter(_is_extra, records)])


def load(reader: Reader, keyspace: Keyspace, report: Report, key: bytes | None = None) -> None:
    """Load a backup into an empty keyspace, and verify its digest. Raises FatalError if it is corrupt.

    If `key` is given, only the Redis key with that name is loaded, in each database that has one. Data that
    belongs to no key, such as ACL users, is still loaded, and the whole file is still verified.
    """
    manifest = reader.header.manifest
    make_loader = SlotLoader if key is None else partial(KeyLoader, key)
    for done in loading(Path(reader.name), manifest, _images(reader), keyspace, {}, make_loader=make_loader):
        report("reading the backup", min(0.99, done / (GROUPS * max(len(keyspace.used()), 1))))
    if key is None:
        _check_count(reader, sum(map(len, keyspace.used())))


def load_in_parts(reader: Reader) -> Iterator[Keyspace]:
    """Yield a backup as a series of small keyspaces, so that the whole backup need not fit into memory.

    Each keyspace is closed when the next one is requested. The last one has the data that belongs to no key,
    such as ACL users. If the backup is corrupt, FatalError is raised, possibly only after the last keyspace.
    """
    manifest = reader.header.manifest
    digests: dict[SlotGroup, bytes] = {}
    keys = 0
    path = Path(reader.name)
    parts = _parts(reader)
    for images, is_last in parts:
        with closing(Keyspace()) as keyspace:
            try:
                for _ in loading(path, manifest, images, keyspace, digests, is_partial=not is_last):
                    pass
            except FatalError:
                check_level(path, (image for later, _ in parts for image in later))
                raise
            keys += sum(map(len, keyspace.used()))
            yield keyspace
    _check_count(reader, keys)


def _parts(reader: Reader) -> Iterator[tuple[list[list[Record]], bool]]:
    """Yield the images in lists of about `PART_BYTES`, each with whether it is the last list."""
    images: list[list[Record]] = []
    size = 0
    for image in _images(reader):
        if size >= PART_BYTES:
            yield images, False
            images = []
            size = 0
        images.append(image)
        size += sum(len(record) for _, record in image)
    yield images, True


def _images(reader: Reader) -> Iterator[list[Record]]:
    """Yield the records of each slot group."""
    records = chain.from_iterable(reader.records())
    for group, of_group in groupby(records, lambda record: SnapshotStore.group_of(record[0])):
        image = list(of_group)
        check_whole(Path(reader.name), group, image)
        yield image


def _check_count(reader: Reader, keys: int) -> None:
    if keys != reader.header.manifest.keys:
        raise FatalError(
            f"{reader.name} contains {keys} keys, but its header says {reader.header.manifest.keys}, so the "
            "backup is corrupt: use another backup"
        )
