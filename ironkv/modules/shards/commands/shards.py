"""The subcommands of SHARDS that enable or disable sharding, and that change the slot map.

The tool `ironkv shards` sends these commands. The slot map says which shard owns each hash slot, and only the
*first shard*, with which the cluster began, may change it. A *token* is the random identity of a shard.

Each of these writes is the last in its log entry. So all other writes of an entry see the same map, and
`modules.shards.machine.slot_fence` needs to check their slots only once per entry.
"""

import re
from collections.abc import Callable
from typing import Final

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.message_pack import Mismatch, pack_fast, unpacker_of
from ironkv.modules.feeds.state.change_feeds import FEEDS
from ironkv.modules.shards.state.former_sharding import FORMER_SHARDING, FormerSharding
from ironkv.modules.shards.state.shard_map import Shard, ShardMap
from ironkv.modules.shards.state.sharding import SHARDING, ShardHistory, Sharding
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.cluster.raft import NAME
from ironkv.state.commands.containers import container
from ironkv.state.commands.local import declare
from ironkv.state.commands.table import Args, Handler, Route, command
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.slot_ranges import ALL_SLOTS, parse_ranges
from ironkv.state.tables.registry import TABLES

NOT_SHARDED: Final = "ERR this cluster has no shards"
TOKEN_BYTES: Final = range(16, 65)
decode_map: Final = unpacker_of(ShardMap)

container(
    "SHARDS",
    """
STATUS
    Return the shards, their slots and leaders, and the slot moves in progress.
MAP
    Return the encoded slot map, which JOIN takes as an argument.
SIZES <slots>
    Return the estimated bytes of the keys in each of at most 512 slots.
ACCESS
    Return the security settings and users of this node, which must be equal on all shards.
CHECK
    Return the requests that a sharded cluster would have refused or split. This needs cluster.sharded.
RESET-CHECK
    Reset the counters of CHECK on all nodes.
INIT <name> <token>
    Make this cluster the first shard, which owns all slots.
JOIN <name> <token> <map>
    Make this empty cluster a shard without slots. Then send ADD to the first shard.
ADD <name> <token>
    Add a shard that has joined.
REMOVE <name>
    Remove a shard that has no slots.
REJOIN <name> <token> <id>
    Register a restored shard, and lock out its old nodes. `ironkv restore --rejoin` sends this.
MOVE <name> <slots> [<name> <slots> ...]
    Move slots, such as 0-99,200, to these shards.
CANCEL [<id> ...]
    Cancel the given slot moves, or all moves.
DISABLE <cluster-id>
    Turn the last remaining shard into an unsharded cluster. The id is raft_cluster_id in INFO.
""",
)
declare("SHARDS|STATUS", 2, "noscript stale +harmless")
declare("SHARDS|MAP", 2, "admin noscript stale")
declare("SHARDS|SIZES", 3, "admin noscript no_multi stale")
declare("SHARDS|ACCESS", 2, "admin noscript stale")
declare("SHARDS|CHECK", 2, "admin noscript no_multi stale")
declare("SHARDS|RESET-CHECK", 2, "admin noscript no_multi stale +audited")


def _write(name: str, arity: int, traits: str = "+audits_arguments") -> Callable[[Handler], Handler]:
    """Return the decorator that declares a subcommand of SHARDS as a write."""
    flags = f"admin noscript no_multi +ends_entry +audited {traits}"
    return command(f"SHARDS|{name}", arity, Route.WRITE, flags)


def _name(word: bytes) -> str:
    if not re.fullmatch(NAME, word):
        raise CommandError("ERR the name of a shard is its cluster.name")
    return word.decode()


def _token(word: bytes) -> bytes:
    if len(word) not in TOKEN_BYTES:
        raise CommandError(f"ERR a token has {TOKEN_BYTES[0]} to {TOKEN_BYTES[-1]} random bytes")
    return word


def _check_unsharded(keyspace: Keyspace) -> None:
    """Raise CommandError unless a cluster can become a shard."""
    if (sharding := SHARDING.of(keyspace)) is not None:
        raise CommandError(f"ERR this cluster is the shard {sharding.name} already")
    for table in TABLES:
        if obstacle := table.obstacle_to_sharding(table.of(keyspace)):
            raise CommandError(f"ERR {obstacle}")
    for database in keyspace.used():
        if database.index and any(database.values):
            raise CommandError(
                f"ERR shards have only database 0, and database {database.index} has keys: "
                "move these keys to database 0, or delete them"
            )


def _first_shard(keyspace: Keyspace) -> Sharding:
    """Return the sharding state if this is the first shard. Raises CommandError otherwise."""
    sharding = SHARDING.of(keyspace)
    if sharding is None:
        raise CommandError(NOT_SHARDED)
    if not sharding.is_first:
        raise CommandError(f"ERR only the first shard, {sharding.map.shards[0].name}, changes the map")
    return sharding


def record_map(keyspace: Keyspace, newer: ShardMap) -> None:
    """Store `newer` as this shard's slot map if its version is higher. All map changes go through here.

    A shard may lose a slot only after it has stopped serving the slot, and may gain a slot only after it has
    imported the slot's keys. A map that breaks this rule is ignored, because accepting it could delete the
    only copy of some keys. Such a map only occurs after some shard's disks were rolled back.
    """
    before = SHARDING.of(keyspace)
    assert before is not None
    after = before.with_map(newer)
    if after is not before:
        if before.unexplained_slots(newer):
            return
        if before.is_first:
            after = after.with_past_map(before.map)
    keyspace.tables.replace(SHARDING, after)


def _become_shard(keyspace: Keyspace, sharding: Sharding) -> None:
    keyspace.tables.replace(SHARDING, sharding)
    keyspace.tables.replace(FORMER_SHARDING, None)


@_write("INIT", 4, "+founds_shard")
def shards_init(db: Database, args: Args, now_ms: int) -> Reply:
    """Make this cluster the first shard: SHARDS INIT name token."""
    name = _name(args[2])
    token = _token(args[3])
    _check_unsharded(db.keyspace)
    founded = Sharding(name, token, ShardMap(token, (Shard(name, token, ALL_SLOTS),)))
    former = FORMER_SHARDING.of(db.keyspace)
    _become_shard(db.keyspace, founded if former is None else former.continued(founded))
    return OK


@_write("JOIN", 5, "+founds_shard")
def shards_join(db: Database, args: Args, now_ms: int) -> Reply:
    """Make this empty cluster a shard without slots: SHARDS JOIN name token map."""
    name = _name(args[2])
    token = _token(args[3])
    _check_unsharded(db.keyspace)
    try:
        known = decode_map(args[4])
    except ValueError, Mismatch:
        raise CommandError("ERR the map must be a reply to SHARDS MAP") from None
    if not (known.shards and known.shards[0].members):
        raise CommandError("TRYAGAIN the map does not name the members of the first shard yet")
    if name in known.by_name or token == known.id:
        raise CommandError(f"ERR another shard is named {name}: choose a different cluster.name")
    if next(db.keyspace.database(0).keys(), None) is not None:
        raise CommandError("ERR only a cluster without keys can become a further shard")
    if FEEDS.of(db.keyspace).by_stream:
        raise CommandError("ERR only a cluster without change feeds can become a further shard")
    _become_shard(db.keyspace, Sharding(name, token, known))
    return OK


@_write("ADD", 4)
def shards_add(db: Database, args: Args, now_ms: int) -> Reply:
    """Add a shard that has joined: SHARDS ADD name token."""
    sharding = _first_shard(db.keyspace)
    record_map(db.keyspace, sharding.map.added(_name(args[2]), _token(args[3])))
    return OK


@_write("REMOVE", 3)
def shards_remove(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove a shard that has no slots: SHARDS REMOVE name."""
    sharding = _first_shard(db.keyspace)
    record_map(db.keyspace, sharding.map.removed(_name(args[2])))
    return OK


@_write("REJOIN", 5)
def shards_rejoin(db: Database, args: Args, now_ms: int) -> Reply:
    """Register that a shard is being restored from a backup: SHARDS REJOIN name token id.

    `id` is a random number that identifies this restore. Afterwards, the cluster rejects the shard's old
    nodes. The reply has the encoded slot map and the records of all restored shards, which `ironkv restore`
    writes into the new data directories. Repeating the call with the same id changes nothing, so it is safe
    to retry.
    """
    keyspace = db.keyspace
    sharding = _first_shard(keyspace)
    token = _token(args[3])
    if (history_id := integer(args[4])) <= 0:
        raise CommandError("ERR the id of a history must be a positive integer")
    newer = sharding.map.rejoined(_name(args[2]), token)
    known = sharding.history_of(token)
    if known is None or known.id != history_id:
        history = ShardHistory(token, history_id, newer.version, now_ms)
        keyspace.tables.replace(SHARDING, sharding.with_histories((history,)))
        record_map(keyspace, newer)
        sharding = _first_shard(keyspace)
    return [pack_fast(sharding.map), pack_fast(sharding.histories)]


@_write("MOVE", -4)
def shards_move(db: Database, args: Args, now_ms: int) -> Reply:
    """Plan slot moves, all or none, and return their ids: SHARDS MOVE name slots [name slots ...]."""
    sharding = _first_shard(db.keyspace)
    if len(args) % 2:
        raise CommandSyntaxError
    pairs = zip(args[2::2], args[3::2], strict=True)
    planned = sharding.map.planned(
        [(_name(name), parse_ranges(text.decode("latin-1"))) for name, text in pairs]
    )
    record_map(db.keyspace, planned)
    return list(range(sharding.map.last_move + 1, planned.last_move + 1))


@_write("CANCEL", -2)
def shards_cancel(db: Database, args: Args, now_ms: int) -> Reply:
    """Cancel moves that have not finished, and return their number: SHARDS CANCEL [id [id ...]]."""
    sharding = _first_shard(db.keyspace)
    cancelled = sharding.map.cancelled([*map(integer, args[2:])])
    record_map(db.keyspace, cancelled)
    return len(sharding.map.moves) - len(cancelled.moves)


@_write("DISABLE", 3)
def shards_disable(db: Database, args: Args, now_ms: int) -> Reply:
    """Turn the only remaining shard into an unsharded cluster: SHARDS DISABLE cluster-id.

    Repeating the call changes nothing, so it is safe to retry. `cluster-id` is not checked here, because the
    Raft cluster id is not part of the keyspace. The leader checks it before it logs the command.
    """
    keyspace = db.keyspace
    if FORMER_SHARDING.of(keyspace) is not None:
        return OK
    sharding = _first_shard(keyspace)
    # With one shard there is no move, and this shard has all keys of all slots. A shard that was removed may
    # still run, and may never have heard of that. But it froze each slot before it lost that slot.
    if len(sharding.map.shards) > 1:
        raise CommandError("ERR this cluster has several shards: remove all but the first one")
    keyspace.tables.replace(FORMER_SHARDING, FormerSharding(sharding, args[2]))
    keyspace.tables.replace(SHARDING, None)
    return OK
