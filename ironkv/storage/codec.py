"""The binary format of the records in the journal, which is the Raft log on disk.

    entry  = crc u32 | format u8 | kind u8 | term u64 | data          (little-endian)
    hard   = crc u32 | format u8 | term u64 | commit u64 | flags u8 | voted_for utf-8
    base   = crc u32 | format u8 | index u64 | term u64 | chain u32
    wal    = crc u32 | format u8 | id u64 | number u64

`hard` is Raft's persistent state. `base` has the index, the term and the CRC of the last entry that was
trimmed. The journal consists of an LMDB database and a write-ahead log. `wal` has the journal's ID and the
sequence number of the last write that was moved to LMDB, which shows which records of the write-ahead log are
newer than LMDB.

LMDB verifies nothing, so every record has a checksum. The checksums of the entries form a *chain*: an entry's
CRC covers its record and its index, and is seeded with the CRC of the previous entry. So verification also
detects an entry that is missing, swapped or left over from another log.
"""

from dataclasses import dataclass
from struct import Struct
from typing import Final, NamedTuple

from isal.isal_zlib import crc32

from ironkv.errors import DamagedEntry, FatalError, TooNew, check_format
from ironkv.raft.messages import Entry, EntryKind
from ironkv.state.tables.feature_level import TooOld
from ironkv.storage.advice import GUIDE, KEEP_DIRECTORY

ENTRY_FORMAT: Final = 1
HARD_FORMAT: Final = 2
"""Format of the hard state."""
HARD_WITH_WAL: Final = 4
"""Format number of the term-and-vote record while the write-ahead log may have newer writes than LMDB.

A clean shutdown moves those writes into LMDB, and stores `HARD_FORMAT` again. So the number tells the next
start whether a missing write-ahead log means that writes are lost.
"""
WAL_FORMAT: Final = 1
BASE_FORMAT: Final = 1
type Buffer = bytes | memoryview
_CRC: Final = Struct("<I")
_ENTRY: Final = Struct("<BBQ")
_HARD: Final = Struct("<BQQB")
_BASE: Final = Struct("<BQQI")
_WAL: Final = Struct("<BQQ")
WAL_BYTES: Final = _CRC.size + _WAL.size
_RECOVERING: Final = 1
_INDEX: Final = Struct(">Q")
_HEAD: Final = _CRC.size + _ENTRY.size


def key_of(index: int) -> bytes:
    """Return the key of entry `index`. It is big-endian, so that LMDB sorts entries by index."""
    return _INDEX.pack(index)


def index_of(key: bytes) -> int:
    """Return the index of an entry's key. Raises FatalError if the key is not an index."""
    if len(key) != _INDEX.size:
        raise FatalError(
            f"the journal (the Raft log on disk) is damaged: an entry has the key {key[:32]!r}, which is "
            f"not a log index. {KEEP_DIRECTORY}"
        )
    index: int = _INDEX.unpack(key)[0]
    return index


def encode_entry(entry: Entry, chain: int) -> tuple[bytes, int]:
    """Return the record and its crc. `chain` is the crc of the entry before, or 0 for the first."""
    head = _ENTRY.pack(ENTRY_FORMAT, entry.kind, entry.term)
    crc = crc32(entry.data, crc32(head, crc32(key_of(entry.index), chain)))
    return b"".join((_CRC.pack(crc), head, entry.data)), crc


def checksum_of(entry: Entry) -> str:
    """Return a checksum of this entry alone, in hex. Unlike the chained CRC, it is equal on all nodes."""
    return f"{encode_entry(entry, 0)[1]:08x}"


def decode_entry(index: int, record: bytes) -> Entry:
    """Decode an entry without verifying it (see `verify_entry`).

    Raises FatalError on an unknown format or kind.
    """
    version, kind, term = _ENTRY.unpack_from(record, _CRC.size)
    if version != ENTRY_FORMAT:
        check_format(f"journal entry {index}", version, ENTRY_FORMAT)
    try:
        return Entry(index, term, EntryKind(kind), record[_HEAD:])
    except ValueError:
        raise TooNew(f"journal entry {index} is of the unknown kind {kind}") from None


def crc_of(record: Buffer) -> int:
    """Return the crc stored in a record. Raises FatalError if the record is too short."""
    _whole(record)
    crc: int = _CRC.unpack_from(record)[0]
    return crc


def stored_crc(record: Buffer) -> int:
    """Return the crc of a record that may be damaged, or what is left of it."""
    return int.from_bytes(record[: _CRC.size], "little")


def term_of(record: Buffer) -> int:
    """Return the term stored in an entry's record. Raises FatalError if the record is too short."""
    _whole(record)
    term: int = _ENTRY.unpack_from(record, _CRC.size)[2]
    return term


def _whole(record: Buffer) -> None:
    if len(record) < _HEAD:
        raise FatalError(
            f"a journal record is truncated: the journal (the Raft log on disk) is damaged. See {GUIDE}"
        )


def verify_entry(index: int, record: Buffer, chain: int) -> int:
    """Verify a record that follows the crc `chain`, and return its crc. Raises DamagedEntry."""
    if len(record) >= _HEAD:
        crc = crc32(memoryview(record)[_CRC.size :], crc32(key_of(index), chain))
        if crc == crc_of(record):
            return crc
    raise DamagedEntry(index, f"journal entry {index} is damaged (checksum). {KEEP_DIRECTORY}")


class Hard(NamedTuple):
    """Hard state of a node (figure 2, persistent state)."""

    term: int = 0
    voted_for: str | None = None
    commit: int = 0
    """A commit index that may be out of date. Entries up to it are certainly committed."""
    recovering: bool = False
    """Whether the node is recovering: it started with an empty directory and has not caught up yet."""


def encode_hard(hard: Hard, version: int = HARD_FORMAT) -> bytes:
    flags = _RECOVERING if hard.recovering else 0
    body = _HARD.pack(version, hard.term, hard.commit, flags) + (hard.voted_for or "").encode()
    return _CRC.pack(crc32(body)) + body


def is_intact(record: bytes) -> bool:
    """Return whether a record other than an entry has the right checksum."""
    return len(record) > _CRC.size and crc32(record[_CRC.size :]) == stored_crc(record)


def decode_hard(record: bytes) -> Hard:
    """Decode the hard state. Raises FatalError if it is damaged or has an unknown format."""
    body = record[_CRC.size :]
    if len(body) < _HARD.size or not is_intact(record):
        raise FatalError(
            "the journal's record of term and vote is damaged: this node must not vote any more, because it "
            f"could vote twice in one election. See {GUIDE}"
        )
    if HARD_FORMAT < body[0] < HARD_WITH_WAL:
        raise TooOld(f"the journal has format {body[0]}")
    if body[0] != HARD_FORMAT:
        check_format("the journal", body[0], HARD_WITH_WAL)
    _, term, commit, flags = _HARD.unpack_from(body)
    return Hard(term, _name(body[_HARD.size :]), commit, bool(flags & _RECOVERING))


def format_of(hard: bytes) -> int:
    """Return the format of a verified record of the hard state."""
    return hard[_CRC.size]


def _name(data: bytes) -> str | None:
    try:
        return data.decode() or None
    except UnicodeDecodeError:
        raise FatalError(
            "the journal's record of term and vote is damaged: this node must not vote, because it could "
            f"vote twice in one election. See {GUIDE}"
        ) from None


@dataclass(frozen=True, slots=True)
class Base:
    """Position of the entry before the first stored one."""

    index: int = 0
    term: int = 0
    chain: int = 0
    """Crc of that entry, which seeds the crc of the next one."""


def base_after(index: int, record: Buffer) -> Base:
    """Return the base of a log that begins after this verified entry."""
    return Base(index, term_of(record), crc_of(record))


def encode_base(base: Base) -> bytes:
    body = _BASE.pack(BASE_FORMAT, base.index, base.term, base.chain)
    return _CRC.pack(crc32(body)) + body


def decode_base(record: bytes) -> Base:
    """Decode the base. Raises FatalError if it is damaged or has an unknown format."""
    body = record[_CRC.size :]
    if len(body) != _BASE.size or not is_intact(record):
        raise FatalError(
            "the journal's record of its first entry is damaged, so the Raft log on disk cannot be "
            f"verified. See {GUIDE}"
        )
    version, *base = _BASE.unpack(body)
    check_format("the journal's record of its first entry", version, BASE_FORMAT)
    return Base(*base)


def encode_wal(identity: int, number: int) -> bytes:
    """Encode the id of a journal and the number of one of its writes (`storage.wal_format`)."""
    body = _WAL.pack(WAL_FORMAT, identity, number)
    return _CRC.pack(crc32(body)) + body


def decode_wal(record: bytes) -> tuple[int, int]:
    """Decode the id of a journal and the number of one of its writes. Raises FatalError."""
    body = record[_CRC.size :]
    if len(body) != _WAL.size or not is_intact(record):
        raise FatalError(
            "the journal's record of its write-ahead log is damaged, so the newest writes cannot be read. "
            f"See {GUIDE}"
        )
    version, identity, number = _WAL.unpack(body)
    check_format("the journal's write-ahead log", version, WAL_FORMAT)
    return identity, number
