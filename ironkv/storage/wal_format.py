"""The format of the write-ahead log, which can tell an interrupted last write from corruption.

    file    = header, block, block …, free pages      pages of 4 KiB
    page    = magic u32 | id u64 | body               magic is "KWA1" on a record's first page, else "KWA+"
    block   = record, written twice                   one write for both copies; each begins on a page
    record  = crc u32 | number u64 | length u32 | payload         in the bodies of its pages (little-endian)
    header  = a block with the number of the newest checkpoint, and the payload previous u64 | size u64

`id` identifies the journal. A page's magic and id together are its *stamp*. A *checkpoint* is an LMDB commit
that takes over all records, after which the file is reused from its beginning. Records and checkpoints are
numbered in one sequence, and LMDB stores the number of its last checkpoint. So old records from before that
checkpoint are recognized by their lower numbers.

A power cut may leave the last block half written. That write was never acknowledged, so it may be dropped.
But an acknowledged record that has become corrupt must not be dropped silently. These properties tell the two
cases apart:

    F1  Bit rot damages one copy of a record, and the other copy is still valid.
    F2  Every page has a stamp, even a free page. An interrupted write leaves either the old or the new
        content in each sector, so all stamps survive. Corruption that spans both copies also destroys a
        stamp.
    F3  The header is written before LMDB commits the checkpoint. So LMDB has the header's checkpoint or
        the previous one, unless one of the two files was replaced by an older copy.
    F4  The file is at least as long as its header says.
"""

from dataclasses import dataclass, field
from struct import Struct
from typing import Final

from isal.isal_zlib import crc32

PAGE: Final = 4096
"""Size of a page in bytes. No disk has larger sectors, so one bad sector never hits both copies."""
START: Final = 2 * PAGE
"""Offset of the first block after the header."""
PAYLOAD_MAX: Final = 256 << 10
"""Maximum payload of a record in bytes. Larger writes are cheaper in LMDB, which stores only one copy."""
_STAMP: Final = Struct("<4sQ")
_BODY: Final = PAGE - _STAMP.size
_CRC: Final = Struct("<I")
_HEAD: Final = Struct("<QI")
_HEADER: Final = Struct("<QQ")
_BEFORE_PAYLOAD: Final = _CRC.size + _HEAD.size


def copy_bytes(length: int) -> int:
    """Return the size in bytes of one copy of a record with a payload of `length` bytes."""
    return -(-(_BEFORE_PAYLOAD + length) // _BODY) * PAGE


BLOCK_MAX: Final = 2 * copy_bytes(PAYLOAD_MAX)
"""Largest size of a block in bytes."""


@dataclass(slots=True)
class WalContents:
    """What a file holds beyond a checkpoint."""

    payloads: list[bytes] = field(default_factory=list)
    """Payloads of the records that follow the checkpoint without a gap."""
    size: int = 0
    """Bytes of the file that are in use."""
    damage: str | None = None
    """Reason why further records may have been lost, or None."""
    is_ahead: bool = False
    """Whether the damage proves that there were further writes."""


class Pages:
    """Encoder and decoder for the pages of one journal."""

    def __init__(self, identity: int) -> None:
        # Two stamps, so that a client's data at the top of a page is never read as a record.
        self._first = _STAMP.pack(b"KWA1", identity)
        self._further = _STAMP.pack(b"KWA+", identity)
        self.free = self._further.ljust(PAGE, b"\0")
        """A free page."""

    def record(self, number: int, payload: bytes | bytearray) -> bytes:
        """Return one copy of a record. The rest of its last page may have any content."""
        head = _HEAD.pack(number, len(payload))
        content = _CRC.pack(crc32(payload, crc32(head))) + head + payload
        if len(content) > _BODY:
            view = memoryview(content)
            content = self._further.join([view[at : at + _BODY] for at in range(0, len(view), _BODY)])
        return self._first + content

    def block(self, number: int, payload: bytes | bytearray) -> bytes:
        """Return both copies of a record, as whole pages."""
        return self.record(number, payload).ljust(copy_bytes(len(payload)), b"\0") * 2

    def header(self, checkpoint: int, previous: int, size: int) -> bytes:
        """Return the first `START` bytes of a file of `size` bytes."""
        return self.block(checkpoint, _HEADER.pack(previous, size))

    def unstamped(self, data: bytes, begin: int, end: int) -> list[int]:
        """Return the offsets of the pages from `begin` to `end` that have no stamp."""
        stamps = self._first, self._further
        return [at for at in range(begin, end, PAGE) if not data.startswith(stamps, at)]

    def are_intact(self, data: bytes, end: int, used: int) -> bool:
        """Return whether all pages before offset `end` have stamps, and records before `used` are valid."""
        records = [at for at in range(0, min(end, used), PAGE) if data.startswith(self._first, at)]
        return not self.unstamped(data, 0, end) and all(self._parse(data, at) for at in records)

    def read(self, data: bytes, checkpoint: int) -> WalContents:
        """Parse a whole file, and return the records after `checkpoint`, together with any damage found."""
        found = WalContents()
        end = START
        while (payload := self._find(data, end, checkpoint + len(found.payloads) + 1)) is not None:
            found.payloads.append(payload)
            end += 2 * copy_bytes(len(payload))
        last = checkpoint + len(found.payloads)
        later = (self._parse(data, at) for at in range(end, len(data), PAGE))
        newest = max((record[0] for record in later if record is not None), default=0)
        header = self._parse(data, 0) or self._parse(data, PAGE)
        begun, previous, found.size = (header[0], *_HEADER.unpack(header[1])) if header else (0, 0, 0)
        found.is_ahead = previous > checkpoint or newest > last
        if previous > checkpoint:
            found.damage = f"follows checkpoint {previous}, but data.mdb is an older copy, at {checkpoint}"
        elif newest > last:
            found.damage = f"has write {newest}, but write {last + 1} before it is missing"
        elif len(data) < max(found.size, START):
            found.damage = f"is truncated to {len(data)} bytes"
        elif header is None:
            found.damage = "has a damaged header, or belongs to another journal"
        elif checkpoint not in (begun, previous):
            found.damage = f"is an older copy, from checkpoint {begun}, while data.mdb is at {checkpoint}"
        elif lost := self.unstamped(data, end, min(end + BLOCK_MAX, found.size)):
            found.damage = f"has lost the page at byte {lost[0]}, where its last records may have been"
        return found

    def _find(self, data: bytes, begin: int, number: int) -> bytes | None:
        """Return the payload of record `number` from either copy of the block at `begin`, or None."""
        for at in range(begin, begin + BLOCK_MAX // 2 + PAGE, PAGE):
            record = self._parse(data, at)
            if record is not None and record[0] == number and at - begin in (0, copy_bytes(len(record[1]))):
                return record[1]
        return None

    def _parse(self, data: bytes, at: int) -> tuple[int, bytes] | None:
        """Return the number and payload of the record at `at`; None if there is no valid one."""
        if at + PAGE > len(data) or not data.startswith(self._first, at):
            return None
        number, length = _HEAD.unpack_from(data, at + _STAMP.size + _CRC.size)
        if length > PAYLOAD_MAX:
            return None
        pages = range(at, at + copy_bytes(length), PAGE)
        content = b"".join([data[page + _STAMP.size : page + PAGE] for page in pages])
        content = content[: _BEFORE_PAYLOAD + length]
        if crc32(content[_CRC.size :]) != _CRC.unpack_from(content)[0]:
            return None
        return number, content[_BEFORE_PAYLOAD:]
