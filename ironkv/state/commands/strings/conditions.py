"""Compare-and-set for strings: the options IFEQ, IFNE, IFDEQ and IFDNE, and DELEX, DELIFEQ and DIGEST.

With these, a client can replace or delete a string only if it still has the value that the client expects,
without WATCH or a script. For example, `DELEX lock IFEQ token` releases a lock only if the caller still owns
it.

IFDEQ and IFDNE compare a digest instead of the value, so that a large value need not be sent again. The
digest is the 64-bit XXH3 hash, as in Redis, which is not cryptographically secure.
"""

from collections.abc import Sequence
from itertools import takewhile
from typing import Final, NamedTuple

from xxhash import xxh3_64_hexdigest

from ironkv.errors import CommandError
from ironkv.resp.replies import Reply
from ironkv.state.commands.deletion import delete
from ironkv.state.commands.table import ONE_KEY, Args, Route, command, noop_when
from ironkv.state.keyspace.keyspace import Database

EQUAL: Final = frozenset({b"IFEQ", b"IFDEQ"})
"""Options that require a certain value. Without the key, their condition is false."""
COMPARING: Final = EQUAL | {b"IFNE", b"IFDNE"}
_BY_DIGEST: Final = frozenset({b"IFDEQ", b"IFDNE"})

DIGEST_SIZE: Final = 16


def digest_of(value: bytes) -> bytes:
    """Return the digest of a string in 16 hexadecimal digits."""
    return xxh3_64_hexdigest(value).encode()


def is_satisfied(option: bytes, operand: bytes, value: bytes) -> bool:
    """Return whether the stored string `value` satisfies a condition such as `IFEQ operand`.

    Raises CommandError for a malformed digest. As in Redis, that is checked only here, so it is not an error
    if the key is missing.
    """
    if option in _BY_DIGEST:
        if len(operand) != DIGEST_SIZE:
            raise CommandError("ERR must be exactly 16 hexadecimal characters")
        operand = operand.lower()
        value = digest_of(value)
    return (operand == value) is (option in EQUAL)


@command("DIGEST", 2, Route.READ, "readonly fast @string", keys=ONE_KEY)
def digest(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the digest of a string in hexadecimal: DIGEST key."""
    value = db.string(args[1])
    return None if value is None else digest_of(value)


class DeleteCondition(NamedTuple):
    """The condition of DELEX. Without one, `option` is empty."""

    option: bytes
    operand: bytes


def parse_delex(args: Args) -> DeleteCondition:
    """Parse DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]."""
    if len(args) == 2:
        return DeleteCondition(b"", b"")
    if len(args) != 4:
        raise CommandError("ERR wrong number of arguments for 'delex' command")
    option = args[2].upper()
    if option not in COMPARING:
        raise CommandError("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")
    return DeleteCondition(option, args[3])


def _may_delete(db: Database, args: Args) -> bool:
    """Return whether a DELEX deletes its key. Raises CommandError, ExpiryNotLogged."""
    option, operand = parse_delex(args)
    value = db.find(args[1])
    if value is None or not option:
        return value is not None or (not option and db.has_pops(args[1]))
    if type(value) is not bytes:
        raise CommandError("ERR Key should be of string type if conditions are specified")
    return is_satisfied(option, operand, value)


def _key_flags_of_delex(args: Args) -> str:
    return "RW access delete" if len(args) > 2 else "RM delete"


@command(
    "DELEX",
    -2,
    Route.WRITE,
    "write fast @string +deletes +counts_changes +plain +repeated_by_undo",
    keys=ONE_KEY,
    key_flags="RW delete variable_flags",
    key_flags_of=_key_flags_of_delex,
    check=parse_delex,
)
def delex(db: Database, args: Args, now_ms: int) -> Reply:
    """Delete a key if a condition on its value is true, and return 1, otherwise 0.

    DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]
    """
    return int(_may_delete(db, args) and delete(db, args[1]))


@noop_when("DELEX", minimum=2)
def deleting_nothing(db: Database, requests: Sequence[Args]) -> list[Reply]:
    """Return the replies for DELEX requests that delete nothing, up to the first other request."""
    return [0 for _ in takewhile(lambda args: not _may_delete(db, args), requests)]


@command(
    "DELIFEQ",
    3,
    Route.WRITE,
    "write fast @string +deletes +counts_changes +plain +repeated_by_undo",
    keys=ONE_KEY,
    key_flags="RM access delete",
)
def delifeq(db: Database, args: Args, now_ms: int) -> Reply:
    """Delete a string if it has this value, and return 1, otherwise 0: DELIFEQ key value."""
    return int(db.string(args[1]) == args[2] and delete(db, args[1]))


@noop_when("DELIFEQ", minimum=3)
def finding_other_values(db: Database, requests: Sequence[Args]) -> list[Reply]:
    """Return the replies for DELIFEQ requests that delete nothing, up to the first other request."""
    return [0 for _ in takewhile(lambda args: db.string(args[1]) != args[2], requests)]
