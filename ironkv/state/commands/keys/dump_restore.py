"""DUMP and RESTORE: values in Redis's serialization format."""

from typing import Final

from msgspec import Struct

from ironkv.errors import CommandError, CommandSyntaxError, LimitExceeded
from ironkv.hooks.registry import UnknownData
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands import fills
from ironkv.state.commands.arguments import INT64_MAX, Expiry, integer
from ironkv.state.commands.costs.model import WORD_BYTES
from ironkv.state.commands.deletion import expire_at_once
from ironkv.state.commands.table import ONE_KEY, Args, Route, command
from ironkv.state.keyspace.accesses import FREQUENCY_MAX, AccessFrequencies, AccessTimes
from ironkv.state.keyspace.decoded_payloads import Decoding
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.rdb import payload
from ironkv.state.rdb.extent import extent
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.slots import slot_of
from ironkv.state.tables import encoding_limits
from ironkv.state.types.value_types import type_of
from ironkv.state.types.values import Value

LONG_PAYLOAD: Final = 1 << 10
"""Bytes of a payload from which a dry run keeps the value. A shorter one is decoded quickly."""


@command("DUMP", 2, Route.READ, "readonly @keyspace", keys=ONE_KEY)
def dump(db: Database, args: Args, now_ms: int) -> Reply:
    """Serialize a key's value: DUMP key.

    The payload has RDB version 10, which Redis 7.0 and later can restore. A hash with field TTLs gets version
    12 instead, which needs Redis 7.4.
    """
    value = db.find(args[1])
    return None if value is None else payload.dump(value)


class RestoreOptions(Struct, frozen=True):
    """The TTL and the options of RESTORE."""

    ttl_ms: int
    """Milliseconds to live, or a Unix time if `is_absolute`. 0 means no deadline."""
    replace: bool
    is_absolute: bool
    idle_s: int | None = None
    frequency: int | None = None

    @property
    def expiry(self) -> Expiry | None:
        return Expiry(self.ttl_ms, not self.is_absolute, "restore") if self.ttl_ms else None

    def deadline_ms(self, now_ms: int) -> int | None:
        if not self.ttl_ms:
            return None
        return self.ttl_ms if self.is_absolute else now_ms + self.ttl_ms


def parse_restore(args: Args) -> RestoreOptions:
    """Parse the TTL and the options of RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME s] [FREQ n].

    Raises CommandError. The payload is checked later, by the handler, because Redis reports BUSYKEY for an
    existing key before it reports a bad payload.
    """
    replace = is_absolute = False
    idle_s = frequency = None
    at = 4
    size = len(args)
    while at < size:
        option = args[at].upper()
        if option == b"REPLACE":
            replace = True
        elif option == b"ABSTTL":
            is_absolute = True
        elif option == b"IDLETIME" and at + 1 < size and frequency is None:
            at += 1
            idle_s = integer(args[at])
            if idle_s < 0:
                raise CommandError("ERR Invalid IDLETIME value, must be >= 0")
        elif option == b"FREQ" and at + 1 < size and idle_s is None:
            at += 1
            frequency = integer(args[at])
            if not 0 <= frequency <= FREQUENCY_MAX:
                raise CommandError("ERR Invalid FREQ value, must be >= 0 and <= 255")
        else:
            raise CommandSyntaxError
        at += 1
    ttl_ms = integer(args[2])
    if ttl_ms < 0:
        raise _invalid_ttl()
    return RestoreOptions(ttl_ms, replace, is_absolute, idle_s, frequency)


def _invalid_ttl() -> CommandError:
    return CommandError("ERR Invalid TTL value, must be >= 0")


@command(
    "RESTORE",
    -4,
    Route.WRITE,
    "write denyoom @keyspace @dangerous +heavy",
    keys=ONE_KEY,
    key_flags="OW update",
    check=parse_restore,
    find_expiry=lambda args: parse_restore(args).expiry,
    fills=fills.first_key,
)
def restore(db: Database, args: Args, now_ms: int) -> Reply:
    """Store a serialized value.

    RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]

    IDLETIME has an effect under an LRU policy, and FREQ under an LFU policy.
    """
    options = parse_restore(args)
    key = args[1]
    old = db.find(key, True)
    if old is not None and not options.replace:
        raise CommandError("BUSYKEY Target key name already exists.")
    if not payload.is_whole(args[3]):
        raise CommandError("ERR DUMP payload version or checksum are wrong")
    keyspace = db.keyspace
    limits = keyspace.limits
    try:
        if limits is not None:
            payload.check_limits(args[3], old, limits)
        value = _decode(keyspace, args[3])
    except Corrupt:
        raise CommandError("ERR Bad data format") from None
    except UnknownData as error:
        if limits is None:
            raise
        raise LimitExceeded(f"ERR {error}") from None  # in the log, this request would stop every node
    if limits is not None:
        type_of(value).check_restored(value, old, limits)
        _keep_for_apply(keyspace, args[3], value)
    deadline_ms = options.deadline_ms(now_ms)
    if deadline_ms is not None and deadline_ms > INT64_MAX:
        raise _invalid_ttl()
    if deadline_ms is not None and not options.is_absolute:
        db.log_as([b"RESTORE", key, b"%d" % deadline_ms, *args[3:], b"ABSTTL"])
    if deadline_ms is not None and deadline_ms <= now_ms:
        expire_at_once(db, key)
        return OK
    db.set(key, value, as_new=True)
    if deadline_ms is not None:
        db.set_deadline(key, deadline_ms)
    db.notify(b"restore", key)
    if old is not None:
        db.publish_overwrite(key, old, value)
    if options.idle_s is not None and isinstance(db.accesses, AccessTimes):
        db.accesses.set_idle(slot_of(key), key, options.idle_s)
    elif options.frequency is not None and isinstance(db.accesses, AccessFrequencies):
        db.accesses.set_frequency(slot_of(key), key, options.frequency)
    return OK


def _decode(keyspace: Keyspace, data: bytes) -> Value:
    """Return the value of a payload. A draft has no kept values, so a dry run measures the whole work."""
    kept = keyspace.decoded.values
    if kept and (value := kept.pop(_decoding(keyspace, data), None)) is not None:
        return value
    return payload.load(data, level=keyspace.feature_level)


def _keep_for_apply(draft: Keyspace, data: bytes, value: Value) -> None:
    """In a dry run, keep the value of a long payload for the real write."""
    # Only a dry run repeats choices. A script keeps nothing, because it may be running in a thread.
    if len(data) >= LONG_PAYLOAD and isinstance(draft, Draft) and draft.repeats_choices:
        size, elements, _ = extent(data)
        draft.below.decoded.keep(_decoding(draft, data), value, size + WORD_BYTES * elements)


def _decoding(keyspace: Keyspace, data: bytes) -> Decoding:
    return Decoding(data, keyspace.feature_level, encoding_limits.active)
