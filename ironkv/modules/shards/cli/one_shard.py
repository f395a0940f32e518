"""Lets `ironkv restore` and `ironkv recover` bring back a single shard of a sharded cluster.

The shard's saved state may be older than the cluster's slot map. If slots have moved away since, the restored
shard would accept writes for slots that it no longer owns. If slots have arrived since, it would serve them
without their keys. So with `--rejoin`, a shard may return only if it has exactly the slots that the running
cluster expects. The *first shard*, which keeps the slot map, can never be restored alone, because that would
roll the map back. With `--unsharded`, the shard's keys become an independent cluster instead.

A restored shard starts a new *history*. The first shard records this before the new data directories are
written, and from then on the cluster rejects the shard's old nodes (DESIGN.md).
"""

import argparse
from typing import Any, Final

from msgspec.structs import replace

from ironkv.admin.client.connection import ErrorReply
from ironkv.cli.failure import Refused
from ironkv.cli.offline.create import new_history_id
from ironkv.cli.online import connection_options
from ironkv.config.archive_url import SHARDS
from ironkv.message_pack import unpacker_of
from ironkv.modules.feeds.state.change_feeds import FEEDS, ChangeFeeds
from ironkv.modules.shards.client import current_status, first_leader, wait_until_known
from ironkv.modules.shards.commands.shards import decode_map
from ironkv.modules.shards.state.shard_map import ShardMap
from ironkv.modules.shards.state.sharding import SHARDING, ShardHistory, Sharding
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.slot_ranges import ALL_SLOTS, bits_of, format_slots, ranges_of, slots_in

ALL_TOGETHER = "restore all shards together (ironkv/modules/shards/README.md#back-up-and-restore)"
_decode_histories: Final = unpacker_of(tuple[ShardHistory, ...])


def add_options(parser: argparse.ArgumentParser) -> None:
    choices = parser.add_argument_group("one shard of a sharded cluster").add_mutually_exclusive_group()
    choices.add_argument(
        "--rejoin", action="store_true",
        help="replace a lost shard in the running cluster, which is given by the connection options",
    )  # fmt: skip
    choices.add_argument(
        "--unsharded", action="store_true", help="create an unsharded cluster from this shard's keys"
    )
    connection_options.add_options(parser, with_dir=False)


def check(sharding: Sharding | None, options: argparse.Namespace) -> None:
    """Raise Refused unless --rejoin or --unsharded is given for a shard, and neither for other data."""
    if sharding is None:
        if options.rejoin or options.unsharded:
            raise Refused("this is not a shard: omit --rejoin and --unsharded")
    elif not (options.rejoin or options.unsharded):
        raise Refused(
            f"this is only the shard {sharding.name} of a sharded cluster. Either {ALL_TOGETHER}, or replace "
            "this shard in the running cluster with --rejoin, or create an unsharded cluster from its keys "
            "with --unsharded"
        )


def adapt(keyspace: Keyspace, options: argparse.Namespace, *, wants_newest: bool = False) -> None:
    """Change the sharding state of a restored keyspace, as the option --rejoin or --unsharded requires.

    The running cluster is not changed. Raises Refused if the option cannot be used with this data, and
    OSError. With `wants_newest`, data from before the shard's last restore is refused too.
    """
    sharding = SHARDING.of(keyspace)
    check(sharding, options)
    if sharding is None:
        return
    keep_slots(keyspace, sharding.owned_bits)
    if options.unsharded:
        keyspace.tables.replace(SHARDING, None)
        return
    if sharding.is_first and options.cluster != sharding.name:
        raise Refused(
            f"this is the first shard, {sharding.name}, and not {options.cluster}. Give the backup file of "
            f"{options.cluster}, or an archive that has it. If the first shard is lost, "
            f"{ALL_TOGETHER}"
        )
    if sharding.is_first:
        raise Refused(
            f"{sharding.name} is the first shard, which holds the slot map and cannot be restored alone: "
            f"{ALL_TOGETHER}"
        )
    if options.cluster != sharding.name:
        raise Refused(f"a shard rejoins under its own name: use --cluster {sharding.name}")
    with first_leader(connection_options.access_from(options)) as first:
        if (status := current_status(first)) is None:
            raise Refused(
                "the connection options lead to a cluster without shards: name a node of a running shard"
            )
        packed = first.call("SHARDS", "MAP")
    assert isinstance(packed, bytes)
    if (running := status.named(sharding.name)) is not None and running.up:
        raise Refused(f"{sharding.name} still has a leader: stop all of its nodes, and wait a few seconds")
    keyspace.tables.replace(SHARDING, rejoined(sharding, decode_map(packed)))
    own = sharding.history_of(sharding.token)
    if wants_newest and running is not None and running.history != (own.name if own else ""):
        raise Refused(
            f"{sharding.name} was restored before, and this data lacks all writes since then. They belong in "
            f"the folder {SHARDS}{sharding.name}/{running.history} of the archive, which is chosen if you "
            "give the archive's main URL. If that folder is missing or has no snapshot, add --accept-loss to "
            "restore the older data anyway"
        )


def begin_history(keyspace: Keyspace, options: argparse.Namespace) -> None:
    """Register the restore with the running cluster, which then rejects the shard's old nodes.

    Call this after `adapt` has checked that the shard may rejoin. Raises Refused or OSError.
    """
    if (old := SHARDING.of(keyspace)) is None:
        return
    access = connection_options.access_from(options)
    with first_leader(access) as first:
        try:
            reply = first.call("SHARDS", "REJOIN", old.name, old.token, new_history_id())
        except ErrorReply as error:
            raise Refused(f"{first.name} refuses to register the restored shard: {error}") from None
        enter_history(keyspace, reply)
        if (status := current_status(first)) is not None:
            wait_until_known(status, access)


def enter_history(keyspace: Keyspace, reply: Any) -> None:
    """Give a state the map and the histories from the reply to SHARDS REJOIN. Raises Refused."""
    old = SHARDING.of(keyspace)
    assert old is not None
    packed_map, packed_histories = reply
    new = rejoined(old, decode_map(packed_map))
    keyspace.tables.replace(SHARDING, replace(new, histories=_decode_histories(packed_histories)))


def rejoined(old: Sharding, current: ShardMap) -> Sharding:
    """Return a shard's restored state with the running cluster's current slot map.

    Raises Refused if the shard belongs to another cluster, is part of a slot move, or has gained or lost
    slots since the state was saved. No slot move can complete while the shard is down, so this check stays
    valid until the shard starts.
    """
    new = Sharding(old.name, old.token, current, shared_index=old.shared_index)
    if current.id != old.map.id or new.own is None:
        raise Refused(
            f"this {old.name} is not a shard of the running cluster, so it cannot rejoin: check the address "
            "of the cluster, and the data that you named"
        )
    if moves := [str(move.id) for move in current.moves if old.name in (move.source, move.target)]:
        raise Refused(
            f"slot moves from or to {old.name} are in progress: cancel them first with "
            f"`ironkv shards cancel {' '.join(moves)}`"
        )
    changes = (new.owned_bits & ~old.owned_bits, "gained"), (old.owned_bits & ~new.owned_bits, "lost")
    if found := [f"{verb} the slots {format_slots(slots)}" for slots, verb in changes if slots]:
        raise Refused(
            f"{old.name} has {' and '.join(found)} since this data was saved: use newer data, "
            f"or {ALL_TOGETHER}"
        )
    return new


def keep_slots(keyspace: Keyspace, slots: int) -> None:
    """Delete the keys of all other slots, their change feeds, and their fragments (`shards.pieces`)."""
    # Nobody could drop such a rule later, because CHANGEFEED DROP goes to the owner of the slot.
    feeds = FEEDS.of(keyspace)
    keyspace.tables.replace(FEEDS, ChangeFeeds(feed for feed in feeds if slots >> feed.rule.slot & 1))
    keyspace.applying = True  # as in an entry: expired keys need no tick
    for slot in slots_in(ranges_of(bits_of(ALL_SLOTS) & ~slots)):
        for db in keyspace.used():
            db.remove_all([*db.values[slot]])
    keyspace.applying = False
