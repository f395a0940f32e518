"""The HyperLogLog commands PFADD, PFCOUNT and PFMERGE.

In Redis, PFCOUNT caches its result in the header of the stored string. In IronKV, PFCOUNT is a pure read, so
it cannot change the string. It uses a valid cached count if the header has one, and otherwise computes the
count.
"""

from ironkv.errors import CommandError
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.table import ALL_KEYS, ONE_KEY, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.tables import encoding_limits
from ironkv.state.types import hyperloglog
from ironkv.state.types.hyperloglog import HyperLogLog


def _find(db: Database, key: bytes) -> bytes | None:
    """Return the HyperLogLog at `key`, or None. Raises CommandError, ExpiryNotLogged."""
    value = db.string(key)
    if value is None or hyperloglog.is_hyperloglog(value):
        return value
    raise CommandError("WRONGTYPE Key is not a valid HyperLogLog string value.")


@command(
    "PFADD",
    -2,
    Route.WRITE,
    "write denyoom fast @hyperloglog +accumulates",
    keys=ONE_KEY,
    key_flags="RW insert",
)
def pfadd(db: Database, args: Args, now_ms: int) -> Reply:
    """Add elements: PFADD key [element [element ...]].

    Returns 1 if the key is new or the count may have changed, otherwise 0.
    """
    old = _find(db, args[1])
    log = HyperLogLog(old or hyperloglog.EMPTY, encoding_limits.active.hyperloglog_bytes)
    if old is None:
        log.fill(args[2:])
    elif not sum(map(log.add, args[2:])):
        return 0
    db.update(args[1], log.encoded())
    db.notify(b"pfadd", args[1])
    return 1


@command(
    "PFCOUNT",
    -2,
    Route.READ,
    "readonly @hyperloglog +may_replicate",
    keys=ALL_KEYS,
    key_flags="RW access",
)
def pfcount(db: Database, args: Args, now_ms: int) -> Reply:
    """Estimate the number of different elements in all keys together: PFCOUNT key [key ...]."""
    if len(args) == 2:
        value = _find(db, args[1])
        return 0 if value is None else hyperloglog.cardinality(value)
    return hyperloglog.estimate(_merged(db, args[1:])[0])


def _merged(db: Database, keys: list[bytes]) -> tuple[bytes, bool]:
    """Return the registers of the union of the HyperLogLogs at `keys`, and whether any of them is dense.

    The registers are one byte each. Missing keys are ignored. Raises CommandError for the first key that is
    not a valid HyperLogLog. A read raises ExpiryNotLogged if a key has expired by the clock, but no log entry
    has reached that time yet.
    """
    highest = 0
    has_dense = False
    for key in keys:
        value = _find(db, key)
        if value is not None:
            highest = hyperloglog.greater(highest, int.from_bytes(hyperloglog.registers(value)))
            has_dense |= value[4] == hyperloglog.DENSE
    return highest.to_bytes(hyperloglog.REGISTERS), has_dense


@command(
    "PFMERGE",
    -2,
    Route.WRITE,
    "write denyoom @hyperloglog +heavy +accumulates",
    keys=ALL_KEYS,
    key_specs="1 range 0 1 0: RW access insert; 2 range -1 1 0: RO access",
)
def pfmerge(db: Database, args: Args, now_ms: int) -> Reply:
    """Merge into the destination, including its own elements: PFMERGE destkey [sourcekey [sourcekey ...]]."""
    highest, has_dense = _merged(db, args[1:])
    log = HyperLogLog(_find(db, args[1]) or hyperloglog.EMPTY, encoding_limits.active.hyperloglog_bytes)
    if has_dense:
        log.become_dense()
    log.merge(highest)
    db.update(args[1], log.encoded())
    db.notify(b"pfadd", args[1])
    return OK
