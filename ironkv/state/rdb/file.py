"""Reads and writes whole RDB files, such as `dump.rdb`, with only one key in memory at a time.

A file begins with REDIS and a version of four digits. Records follow, each starting with one of these bytes:

    type   a key and its value; the byte is the number of the value's type
    0xFC   the expiry time of the next key, in ms (8 bytes); 0xFD has it in seconds (4 bytes)
    0xF8   the LRU idle time of the next key; 0xF9 has its LFU counter
    0xF3   metadata that Redis modules have attached to the next key
    0xFE   the number of the database of the following keys
    0xFB   the numbers of keys and of TTLs in that database, as a hint; 0xF4 has those of a hash slot
    0xFA   a name and a value that describe the server that wrote the file
    0xF5   a function library
    0xF7   data of a Redis module that belongs to no key
    0xF2   a list of field names that later hashes refer to
    0xFF   the end of the file, followed by a CRC-64, or by 0 if there is no checksum

Files of Valkey 9 begin with VALKEY and three digits. In these, 0xF3 marks slots that were being imported.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, BinaryIO, Final, NamedTuple

from ironkv.state.rdb.formats.checksum import crc64
from ironkv.state.rdb.formats.corrupt import Corrupt, Empty, Oversized, Unsupported
from ironkv.state.rdb.formats.modules import ModuleId, module_data, skip_module_data
from ironkv.state.rdb.formats.numbers import VERSION, VERSION_VALKEY
from ironkv.state.rdb.formats.reader import CHUNK, ByteSource
from ironkv.state.rdb.formats.writer import INT64, length, string
from ironkv.state.rdb.payload import KEY_METADATA, LIBRARY, LIBRARY_BEFORE_7
from ironkv.state.rdb.saved_indexes import DICTIONARIES_MODULE, INDEXES_MODULE, SavedIndexes, saved_indexes
from ironkv.state.rdb.values import encode
from ironkv.state.rdb.versions import (
    READABLE,
    ValueReader,
    is_readable,
    is_type,
    skip_key_metadata,
)
from ironkv.state.types.values import Value

if TYPE_CHECKING:
    from _typeshed import SupportsWrite
MAGIC: Final = b"REDIS"
VALKEY_MAGIC: Final = b"VALKEY"
HEAD_BYTES: Final = 9
_CHECKED_FROM: Final = 5
"""First version in which files end with a checksum."""

_TEMPLATE = 0xF2
_SLOT = 0xF4
_MODULE = 0xF7
_IDLE = 0xF8
_FREQUENCY = 0xF9
_AUX = 0xFA
_RESIZE = 0xFB
_EXPIRE_MS = 0xFC
_EXPIRE_S = 0xFD
_SELECT = 0xFE
_END = 0xFF


class RdbKey(NamedTuple):
    """One key of a file."""

    db: int
    key: bytes
    value: Value
    deadline_ms: int | None


class UnsupportedKey(NamedTuple):
    """A key that was skipped, because IronKV does not have its type."""

    db: int
    key: bytes
    what: str
    """Name of the type, such as `an array`."""


class RdbExtras:
    """What a file has besides its keys. The readers of other formats that can be imported share this base."""

    def __init__(self) -> None:
        self.aux: dict[bytes, bytes] = {}
        """Information about the server that wrote the file: `redis-ver`, `ctime`, `used-mem` and others."""
        self.libraries: list[bytes] = []
        """Texts of function libraries. Redis writes them before all keys."""
        self.modules: list[str] = []
        """Names of unknown modules with data that belongs to no key. This data was skipped."""
        self.indexes = SavedIndexes()
        """The search indexes, whose definitions were skipped. Redis writes them before all keys."""
        self.empty_keys = 0
        """Number of keys without elements. They were skipped, as in Redis."""
        self.dropped: set[str] = set()
        """Descriptions of the details that IronKV cannot hold, so far."""


class RdbReader(RdbExtras):
    """An RDB file that is being read. It can be iterated once. Raises Corrupt with offset and reason."""

    def __init__(
        self, stream: BinaryIO, on_unsupported: Callable[[UnsupportedKey], object] | None = None
    ) -> None:
        """Prepare to read an RDB file from `stream`.

        A key whose type IronKV does not support is skipped and passed to `on_unsupported`. Without that
        callback, such a key raises Unsupported.
        """
        super().__init__()
        self._source = ByteSource(more=stream.read)
        self.dropped = self._source.dropped
        self._on_unsupported = on_unsupported
        self._on_oversized: Callable[[int, bytes, int], object] | None = None
        self.version = 0
        """RDB version. It is valid from the first key on, and so is `aux`."""
        self._values = ValueReader(0)
        self._db = 0
        self._deadline_ms: int | None = None

    def skip_documents_above(self, size: int, on_skipped: Callable[[int, bytes, int], object]) -> None:
        """Skip JSON documents of more than `size` encoded bytes, because decoding them could exhaust memory.

        `on_skipped` is called for each of them, with its database, its key and its size.
        """
        self._source.document_bytes_max = size
        self._on_oversized = on_skipped

    @property
    def offset(self) -> int:
        """Number of bytes read."""
        return self._source.offset

    def __iter__(self) -> Iterator[RdbKey]:
        source = self._source
        try:
            self._read_head()
            while (code := source.byte()) != _END:
                if code in _BETWEEN_KEYS:
                    _BETWEEN_KEYS[code](self)
                elif is_type(code):
                    item = self._read_key(code)
                    if item is not None:
                        yield item
                else:
                    raise Corrupt(f"{code:#04x} is neither a value type nor an opcode")
            self._read_checksum()
        except Corrupt as error:
            raise type(error)(f"at byte {source.offset}: {error}") from None

    def _read_key(self, kind: int) -> RdbKey | None:
        """Read a key and its value. Return None if it was skipped."""
        deadline_ms = self._deadline_ms
        self._deadline_ms = None
        self._source.unpacked = 0
        key = self._source.string()
        try:
            return RdbKey(self._db, key, self._values.read(kind, self._source), deadline_ms)
        except Empty:
            self.empty_keys += 1
        except Oversized as skipped:
            assert self._on_oversized is not None
            self._on_oversized(self._db, key, skipped.size)
        except Unsupported as error:
            if self._on_unsupported is None:
                raise Unsupported(f"key {key[:100]!r} in database {self._db} is {error}") from None
            self._on_unsupported(UnsupportedKey(self._db, key, str(error)))
        except Corrupt as error:
            raise type(error)(f"key {key[:100]!r} in database {self._db}: {error}") from None
        return None

    def _read_head(self) -> None:
        self.version = _version_of(self._source.take(HEAD_BYTES))
        if self.version < 0:
            raise Corrupt("not an RDB file: it does not begin with REDIS or VALKEY and a version")
        if not self.version or not is_readable(self.version):
            raise Corrupt(f"RDB version {self.version} is not supported: it must be {READABLE}")
        self._values = ValueReader(self.version, clamps=True)

    @property
    def source(self) -> ByteSource:
        """The data after the end of the file: some append-only files begin with an RDB file."""
        return self._source

    def _read_checksum(self) -> None:
        if self.version < _CHECKED_FROM:
            return
        ours = self._source.checksum()
        theirs = int.from_bytes(self._source.take(8), "little")
        if theirs and theirs != ours:
            raise Corrupt(f"checksum mismatch: file {theirs:016x}, computed {ours:016x}")

    # -- opcodes between keys

    def _select(self) -> None:
        self._db = self._source.length()

    def _resize(self) -> None:
        self._source.length()
        self._source.length()

    def _expire_ms(self) -> None:
        self._deadline_ms = self._source.milliseconds()

    def _expire_s(self) -> None:
        self._deadline_ms = 1000 * int.from_bytes(self._source.take(4), "little", signed=True)

    def _idle(self) -> None:
        self._source.length()

    def _frequency(self) -> None:
        self._source.byte()

    def _aux(self) -> None:
        name = self._source.string()
        self.aux[name] = self._source.string()

    def _library(self) -> None:
        self.libraries.append(self._source.string())

    def _library_before_7(self) -> None:
        raise Corrupt("functions in the format of Redis 7.0 release candidates are not supported")

    def _module(self) -> None:
        name = ModuleId.from_number(self._source.length()).name
        if name == INDEXES_MODULE:
            self.indexes = saved_indexes(module_data(self._source))
        elif name == DICTIONARIES_MODULE:
            if bytes in set(map(type, module_data(self._source))):
                self._source.dropped.add("the dictionaries for spell checking")
        else:
            self.modules.append(name)
            skip_module_data(self._source)

    def _slot(self) -> None:
        for _ in range(3):
            self._source.length()

    def _metadata(self) -> None:
        if self._values.is_valkey:
            raise Corrupt(
                "slots were being imported into the node when it saved the file, so keys may be missing: "
                "finish or cancel the migration of slots, and save again"
            )
        skip_key_metadata(self._source)

    def _template(self) -> None:
        self._values.read_template(self._source)


_BETWEEN_KEYS: Final[dict[int, Callable[[RdbReader], None]]] = {
    LIBRARY: RdbReader._library,
    LIBRARY_BEFORE_7: RdbReader._library_before_7,
    _MODULE: RdbReader._module,
    _SLOT: RdbReader._slot,
    KEY_METADATA: RdbReader._metadata,
    _TEMPLATE: RdbReader._template,
    _IDLE: RdbReader._idle,
    _FREQUENCY: RdbReader._frequency,
    _AUX: RdbReader._aux,
    _RESIZE: RdbReader._resize,
    _EXPIRE_MS: RdbReader._expire_ms,
    _EXPIRE_S: RdbReader._expire_s,
    _SELECT: RdbReader._select,
}


def _version_of(head: bytes) -> int:
    """Return the version in the first bytes of a file, -1 if it is not an RDB file."""
    for magic in (MAGIC, VALKEY_MAGIC):
        digits = head.removeprefix(magic)
        if digits != head and len(head) == HEAD_BYTES and digits.isdigit():
            return int(digits)
    return -1


def read(stream: BinaryIO, on_unsupported: Callable[[UnsupportedKey], object] | None = None) -> RdbReader:
    """Read a file. The result yields its keys as `RdbKey`s. See `RdbReader`."""
    return RdbReader(stream, on_unsupported)


def verify(stream: BinaryIO) -> None:
    """Check the checksum of a whole file without reading its keys. Raises Corrupt."""
    head = stream.read(HEAD_BYTES)
    if _version_of(head) < _CHECKED_FROM:
        return  # an old file without a checksum, or an error that the reader reports
    crc = crc64(head)
    last = b""  # the latest 8 bytes, which are held back because they may be the checksum itself
    while piece := stream.read(CHUNK):
        buffered = last + piece
        crc = crc64(buffered[:-8], crc)
        last = buffered[-8:]
    theirs = int.from_bytes(last, "little")
    if theirs and theirs != crc:
        raise Corrupt(
            f"checksum mismatch: file {theirs:016x}, computed {crc:016x}. The file is damaged or truncated"
        )


def write(
    stream: SupportsWrite[bytes],
    items: Iterable[tuple[int, bytes, Value, int | None]],
    *,
    aux: Mapping[str, str] | None = None,
    libraries: Iterable[bytes] = (),
    version: int = VERSION,
) -> int:
    """Write a complete RDB file to `stream`, and return the number of keys written.

    Each of `items` is (database, key, value, absolute expiry time in ms or None). `libraries` are the source
    texts of function libraries, and `aux` has the file's metadata fields.

    `version` is the RDB version: 10, 11, 12 or 80. Redis 7.0 and Valkey can read version 10. Version 12 needs
    Redis 7.4 or later, and version 80 needs Valkey 9 or later.
    """
    writer = RdbWriter(stream.write, aux or {}, version)
    for library in libraries:
        writer.add_library(library)
    for item in items:
        writer.add(*item)
    writer.end()
    return writer.keys


class RdbWriter:
    """An RDB file that is being written. It buffers up to `CHUNK` bytes and the newest key."""

    def __init__(
        self, write: Callable[[bytes], object], aux: Mapping[str, str], version: int = VERSION
    ) -> None:
        """Begin a file, whose data goes to `write`."""
        self.keys = 0
        self._write = write
        self._version = version
        self._crc = 0
        self._parts: list[bytes] = []
        self._size = 0
        self._db: int | None = None
        if version == VERSION_VALKEY:
            self._add(VALKEY_MAGIC + b"%03d" % version)
        else:
            self._add(MAGIC + b"%04d" % version)
        for name, text in aux.items():
            self._add(bytes((_AUX,)) + string(name.encode()) + string(text.encode()))

    def add_library(self, text: bytes) -> None:
        """Add a function library."""
        self._add(bytes((LIBRARY,)) + string(text))

    def add(self, db: int, key: bytes, value: Value, deadline_ms: int | None) -> None:
        """Add a key."""
        if db != self._db:
            self._add(bytes((_SELECT,)) + length(db))
            self._db = db
        if deadline_ms is not None:
            self._add(bytes((_EXPIRE_MS,)) + INT64.pack(deadline_ms))
        encoded = encode(value, self._version)
        self._add(encoded[:1] + string(key))  # in a file, the key stands between the type and the value
        self._add(encoded[1:])
        self.keys += 1

    def end(self) -> None:
        """Finish the file with its checksum."""
        self._add(bytes((_END,)))
        self._flush()
        self._write(self._crc.to_bytes(8, "little"))

    def _add(self, part: bytes) -> None:
        self._parts.append(part)
        self._size += len(part)
        if self._size >= CHUNK:
            self._flush()

    def _flush(self) -> None:
        data = b"".join(self._parts)
        self._parts = []
        self._size = 0
        self._crc = crc64(data, self._crc)
        self._write(data)
