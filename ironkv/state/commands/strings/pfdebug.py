"""PFDEBUG and PFSELFTEST: the encoding of a HyperLogLog, and a test of its estimates."""

from typing import Final

from ironkv.errors import CommandError
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, Reply, Status
from ironkv.state.commands.table import SECOND, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.tables import encoding_limits
from ironkv.state.types import hyperloglog
from ironkv.state.types.hyperloglog import HyperLogLog

CHECKED_COUNTS: Final = (1, 10, 100, 1_000, 20_000)
ERROR_MAX: Final = 6 * 1.04 / 128
"""Maximum relative error: six standard errors of 16,384 registers.

See https://redis.io/docs/latest/commands/pfselftest/.
"""


@command(
    "PFDEBUG", 3, Route.WRITE, "write denyoom admin @hyperloglog +heavy", keys=SECOND, key_flags="RW access"
)
def pfdebug(db: Database, args: Args, now_ms: int) -> Reply:
    """Inspect the internals of a HyperLogLog, or convert it: PFDEBUG subcommand key.

    ENCODING returns `sparse` or `dense`, and DECODE lists the runs of a sparse value. TODENSE converts the
    value to the dense format. GETREG does so too, and returns all registers.
    """
    value = db.string(args[2])
    if value is None:
        raise CommandError("ERR The specified key does not exist")
    if not hyperloglog.is_hyperloglog(value):
        raise CommandError("WRONGTYPE Key is not a valid HyperLogLog string value.")
    sparse = value[4] == hyperloglog.SPARSE
    match args[1].upper():
        case b"GETREG":
            if sparse:
                _make_dense(db, args[2], value)
            return list(hyperloglog.registers(value))
        case b"ENCODING":
            return Status(b"sparse" if sparse else b"dense")
        case b"TODENSE":
            if sparse:
                _make_dense(db, args[2], value)
            return int(sparse)
        case b"DECODE" if sparse:
            return b" ".join(hyperloglog.runs_described(value))
        case b"DECODE":
            raise CommandError("ERR HLL encoding is not sparse")
    name = decode_text(args[1])
    raise CommandError(f"ERR Unknown PFDEBUG subcommand '{name}'")


def _make_dense(db: Database, key: bytes, value: bytes) -> None:
    log = HyperLogLog(value, encoding_limits.active.hyperloglog_bytes)
    log.become_dense()
    db.update(key, log.encoded())
    db.notify(b"pfadd", key)


@command("PFSELFTEST", 1, Route.LOCAL, "admin @hyperloglog")
def pfselftest(client: object, args: Args) -> Reply:
    """Check the estimates of known counts, sparse and dense."""
    sparse = HyperLogLog(hyperloglog.EMPTY, encoding_limits.NO_BOUND)
    dense = HyperLogLog(hyperloglog.EMPTY, 0)
    done = 0
    for count in CHECKED_COUNTS:
        for number in range(done, count):
            element = number.to_bytes(8, "little")
            sparse.add(element)
            dense.add(element)
        done = count
        one = sparse.encoded()
        other = dense.encoded()
        if hyperloglog.registers(one) != hyperloglog.registers(other):
            raise CommandError(f"TESTFAILED sparse and dense differ after {count} elements")
        estimate = hyperloglog.cardinality(other)
        if abs(estimate - count) > max(1, ERROR_MAX * count):
            raise CommandError(f"TESTFAILED {estimate} counted of {count} elements")
    return OK
