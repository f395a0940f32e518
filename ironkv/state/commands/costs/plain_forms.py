"""Decides from a request's arguments whether the leader must measure the write in a dry run.

In a dry run, the leader executes a write on a private view of the data, to learn its cost before logging it.
By default, a command that is marked `+plain` in the command table, such as SET, never gets a dry run, and any
other write always does. The functions here register the exceptions:

    dry_run_when    A `+plain` write needs a dry run with some options, such as a large count.
    small_form_of   Another write can skip its dry run if both the request and the stored value are small.

The functions may be called before a request's syntax is checked, so they must cope with any request that has
the right number of arguments. Only a function for `small_form_of` may raise CommandError.
"""

from functools import partial
from typing import Final

from ironkv.state.commands.costs import allocations
from ironkv.state.commands.costs.model import FREE, WORD_BYTES, Allocation, Cost, stored
from ironkv.state.commands.costs.stream_estimates import REPLY_WORD_BYTES
from ironkv.state.commands.streams.stream_claims import parse_xautoclaim
from ironkv.state.commands.streams.stream_reads import parse_read
from ironkv.state.commands.table import Args, cost_of_arguments, dry_run_when, small_form_of
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.rdb.extent import extent, is_uncompressed_string
from ironkv.state.rdb.formats import numbers
from ironkv.state.types.hyperloglog import DENSE_SIZE
from ironkv.state.types.stream_blocks import ACKNOWLEDGED, DELETE_REFERENCES
from ironkv.state.types.stream_groups import PENDING_BYTES
from ironkv.state.types.streams import Stream

PADDING_MAX: Final = 128 << 10
"""Zeros that a write may add to a string without a dry run."""
SHORT_LIST: Final = 1_024
"""Elements of a list up to which a write may search it without a dry run."""
FEW_ENTRIES: Final = 100
"""Entries of a stream that a write may deliver without a dry run."""
NEARLY_DENSE: Final = 3 * DENSE_SIZE // WORD_BYTES
"""Bytes below `hll-sparse-max-bytes` from which PFADD is charged for the dense format.

An element adds at most 3 bytes. So a shorter HyperLogLog needs so many that their own charge covers it.
"""
SHORT_PAYLOAD: Final = 16 << 10
"""Bytes of an uncompressed payload up to which RESTORE needs no dry run."""
_PLAIN_KINDS: Final = frozenset({
    numbers.STRING, numbers.LIST, numbers.LIST_QUICKLIST_2, numbers.SET, numbers.SET_INTSET,
    numbers.SET_LISTPACK, numbers.ZSET_2, numbers.ZSET_LISTPACK, numbers.HASH, numbers.HASH_LISTPACK,
})  # fmt: skip
"""Types of such payloads. Streams and the types of modules have limits that only the dry run checks."""
_ONE_ELEMENT: Final = Cost(0, WORD_BYTES)
SLOTS_NS: Final = 1_000_000
"""Work for a pass over all slots of a database."""


@dry_run_when("SET", minimum=5)
def _compares_digest(args: Args) -> bool:
    """Return whether SET hashes the present value."""
    options = args[3:-1]  # a digest must follow IFDEQ or IFDNE
    if 5 not in map(len, options):  # as with EX, or with the NX PX of a lock
        return False
    return any(len(word) == 5 and word.upper() in (b"IFDEQ", b"IFDNE") for word in options)


@dry_run_when("XADD", "XTRIM", minimum=5)
def _asks_groups(args: Args) -> bool:
    """Return whether the trim has an option that checks each entry against each consumer group."""
    for word in args[2:]:
        if word == b"*":  # the id of an XADD, which follows all options
            return False
        if 4 < len(word) < 7 and word.upper() in (ACKNOWLEDGED, DELETE_REFERENCES):
            return True
    return False


# Every node builds the reply to a pop, and holds it until the end of the entry. The 128 elements of a small
# list then take 9 kB instead of 2 kB. So only a count below 10 is plain.
dry_run_when("LPOP", "RPOP", "SPOP", "ZPOPMIN", "ZPOPMAX", minimum=3)(lambda args: len(args[2]) > 1)


@dry_run_when("LMPOP", "BLMPOP", "ZMPOP", "BZMPOP", minimum=6)
def _pops_many(args: Args) -> bool:
    return args[-2].upper() == b"COUNT" and len(args[-1]) > 1


cost_of_arguments(4_000, "GEOADD")
cost_of_arguments(5_000, "XACK", "XDEL")
cost_of_arguments(3 * SLOTS_NS, "FLUSHDB")
cost_of_arguments(48 * SLOTS_NS, "FLUSHALL")
cost_of_arguments(SLOTS_NS // 2, "SWAPDB")


# -- small forms


def _little_padding(allocates: Allocation, db: Database, args: Args) -> Cost | None:
    cost = allocates(db, args)
    return cost if cost.memory <= PADDING_MAX else None


small_form_of("SETRANGE")(partial(_little_padding, allocations.of_setrange))
small_form_of("SETBIT")(partial(_little_padding, allocations.of_setbit))
small_form_of("BITFIELD")(partial(_little_padding, allocations.of_bitfield))
small_form_of("APPEND")(allocations.of_append)


@small_form_of("PFADD")
def _dense_registers(db: Database, args: Args) -> Cost:
    """Return the bytes of the dense format if the HyperLogLog is about to get it."""
    value = stored(db, args[1])
    length = len(value) if type(value) is bytes else 0
    if length + NEARLY_DENSE < db.keyspace.tables.encoding_limits.hyperloglog_bytes:
        return FREE
    return Cost(0, max(DENSE_SIZE - length, 0))


@small_form_of("RESTORE")
def _short_payload(db: Database, args: Args) -> Cost | None:
    """Return the memory of the elements of a short payload. An import sends millions of those."""
    payload = args[3]
    if not (0 < len(payload) <= SHORT_PAYLOAD and payload[0] in _PLAIN_KINDS):
        return None
    if is_uncompressed_string(payload):
        return _ONE_ELEMENT
    _, elements, compressed = extent(payload)
    return None if compressed else Cost(0, WORD_BYTES * elements)


@small_form_of("LREM", "LINSERT")
def _short_list(db: Database, args: Args) -> Cost | None:
    value = stored(db, args[1])
    return FREE if value is None or len(value) <= SHORT_LIST else None


def _few_entries(db: Database, keys: list[bytes], count: int | None) -> Cost | None:
    """Return the bytes of `count` delivered entries of each stream: as pending entries, and in the reply."""
    if count is None or count > FEW_ENTRIES:
        return None
    size = 0
    for key in keys:
        stream = stored(db, key)
        size += PENDING_BYTES
        if type(stream) is Stream:
            size += stream.entries.bytes_max + REPLY_WORD_BYTES * stream.entries.words_max
    return Cost(0, count * size)


@small_form_of("XREADGROUP")
def _reads_few(db: Database, args: Args) -> Cost | None:
    request = parse_read(args)
    if request.claim_ms is not None:  # it searches all pending entries
        return None
    return _few_entries(db, request.keys, request.maximum)


@small_form_of("XAUTOCLAIM")
def _claims_few(db: Database, args: Args) -> Cost | None:
    _, _, maximum, _ = parse_xautoclaim(args)
    return _few_entries(db, args[1:2], maximum)


small_form_of("XCLAIM")(lambda db, args: _few_entries(db, args[1:2], len(args) - 5))
