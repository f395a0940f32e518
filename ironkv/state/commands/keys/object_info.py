"""OBJECT: the encoding and the reference count of a value, and how it was used."""

from typing import Final

from ironkv.errors import CommandError
from ironkv.resp.replies import Reply
from ironkv.state.commands.containers import container
from ironkv.state.commands.table import SECOND, Args, Route, command
from ironkv.state.keyspace.accesses import AccessFrequencies, AccessTimes
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.slots import slot_of
from ironkv.state.types.values import encoding

ADJUSTS: Final = (
    "Please note that when switching between policies at runtime LRU and LFU data will take some time to "
    "adjust."
)


container(
    "OBJECT",
    """
ENCODING <key>
    Return the kind of internal representation used in order to store the value
    associated with a <key>.
FREQ <key>
    Return the access frequency index of the <key>. The returned integer is
    proportional to the logarithm of the recent access frequency of the key.
IDLETIME <key>
    Return the idle time of the <key>, that is the approximated number of
    seconds elapsed since the last access to the key.
REFCOUNT <key>
    Return the number of references of the value associated with the specified
    <key>.
""",
    flags="loading stale @keyspace",
    route=Route.READ,
)


@command("OBJECT|ENCODING", 3, Route.READ, "readonly @keyspace", keys=SECOND, key_flags="RO")
def object_encoding(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the encoding of a value: OBJECT ENCODING key.

    A string's encoding is derived from its current contents, as if it had just been stored with SET.
    """
    value = db.peek(args[2])
    return None if value is None else encoding(value)


@command("OBJECT|REFCOUNT", 3, Route.READ, "readonly @keyspace", keys=SECOND, key_flags="RO")
def object_refcount(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the reference count, which is 1, because keys share no values: OBJECT REFCOUNT key."""
    return None if db.peek(args[2]) is None else 1


@command("OBJECT|IDLETIME", 3, Route.READ, "readonly @keyspace", keys=SECOND, key_flags="RO")
def object_idletime(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the seconds since the last use of a key: OBJECT IDLETIME key.

    Access times are tracked only under an LRU or LRM eviction policy. Under an LFU policy the command fails,
    as in Redis, and under any other policy the reply is 0.
    """
    if db.peek(args[2]) is None:
        return None
    if isinstance(db.accesses, AccessFrequencies):
        raise CommandError(f"ERR An LFU maxmemory policy is selected, idle time not tracked. {ADJUSTS}")
    return db.accesses.idle_s(slot_of(args[2]), args[2]) if isinstance(db.accesses, AccessTimes) else 0


@command("OBJECT|FREQ", 3, Route.READ, "readonly @keyspace", keys=SECOND, key_flags="RO")
def object_freq(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the logarithmic counter of a key's uses: OBJECT FREQ key. It needs an LFU policy."""
    if db.peek(args[2]) is None:
        return None
    if isinstance(db.accesses, AccessFrequencies):
        return db.accesses.frequency(slot_of(args[2]), args[2])
    raise CommandError(
        f"ERR An LFU maxmemory policy is not selected, access frequency not tracked. {ADJUSTS}"
    )
