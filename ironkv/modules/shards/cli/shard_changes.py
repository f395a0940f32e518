"""The changes that `ironkv shards` makes: checking them, showing the plan, and watching slot moves.

The tool shows its plan, asks for confirmation, and submits the plan to the *first shard*, which keeps the
slot map. The cluster then does the work by itself. So the tool can be interrupted at any time, and running it
again resumes watching.
"""

import argparse
import shlex
import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import chain
from typing import Final

from ironkv.admin.client import shard_status
from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient, NoLeader
from ironkv.admin.client.connection import Client, ErrorReply, info, maps
from ironkv.admin.client.shard_status import ShardingStatus
from ironkv.cli import arguments, output
from ironkv.cli.advice import with_connection
from ironkv.cli.failure import Refused, confirm
from ironkv.cli.online.node_queries import read_status
from ironkv.cli.online.settings import commanded_values
from ironkv.modules.feeds.client import FeedInfo, list_feeds
from ironkv.modules.shards import client as shards
from ironkv.modules.shards.cli import shard_plan, shard_requirements
from ironkv.modules.shards.cli.shard_plan import PlannedTransfer
from ironkv.modules.shards.cli.shard_requirements import ShardContents
from ironkv.state.slot_ranges import bits_of, format_slots
from ironkv.state.slots import slot_of

POLL_S: Final = 0.1
SHOWN_MAX: Final = 40
"""Maximum characters of the ranges in a table."""
NO_SHARDS: Final = (
    "this cluster has no shards: to shard it, add a second cluster with `ironkv shards add ADDRESS`"
)
UNJOINED: Final = (
    "this cluster serves no keys until it is a shard. If it is new, run "
    "`ironkv shards add ADDRESS --host FIRST_SHARD`. If it has lost its disks, restore it "
    "(ironkv/modules/shards/README.md#repair-a-shard)"
)
GO_ON: Final = (
    "The moves continue in the background. Watch them with `ironkv shards status`, or abort them with "
    "`ironkv shards cancel`"
)
LOST: Final = (
    "{name} has lost its state: its nodes no longer know that they form a shard. Stop the nodes, and "
    "restore the shard (ironkv/modules/shards/README.md#repair-a-shard)"
)
MAY_BE_LOST: Final = (
    "{name} is empty, although cluster.sharded is set. If it has lost its disks, restore it instead "
    "(ironkv/modules/shards/README.md#repair-a-shard). As a new first shard, it would "
    "report the lost keys as missing."
)
NO_SETTING: Final = (
    "Set cluster.sharded = true for the next start of {nodes}. Without this setting, {name} would serve "
    "clients as an empty cluster if all its disks were lost."
)
FOUNDING: Final = """\
{name} becomes the first shard, and keeps all slots for now. Until `ironkv shards disable`:
  - commands, transactions and scripts with keys of several slots get CROSSSLOT;
  - applications need `ironkv proxy` or a Redis Cluster client."""
DISABLING: Final = """\
{name} becomes a cluster without shards, and keeps its keys and connections. From then on:
  - commands, transactions and scripts may use keys of any slots, and search indexes work;
  - Redis Cluster clients keep working, because the nodes stay in redirect mode.
Unless you plan to add shards again, remove cluster.sharded from the settings before the next start."""


def current(first: ClusterClient) -> ShardingStatus:
    """Return the newest status. Raises Refused if the cluster has no shards."""
    if (status := shards.current_status(first)) is None:
        raise Refused(UNJOINED if is_unjoined(first) else NO_SHARDS)
    return status


def is_unjoined(node: Client | ClusterClient) -> bool:
    """Return whether a cluster has `cluster.sharded`, but is no shard and has no keys."""
    return info(node.call("INFO", "cluster")).get("shard_unjoined") == "1"


def is_lost(leader: ClusterClient) -> bool:
    """Return whether the nodes at a shard's addresses do not form a shard, as after losing all disks."""
    return shard_status.status_of(leader) is None and shards.current_status(leader) is None


def check_not_lost(first: ClusterClient, nodes: Iterable[Access]) -> None:
    """Raise Refused if the first shard has evidently lost all its disks.

    `first` is a client of the first shard. After such a loss, its nodes restart as an empty cluster without
    shards, while one of the other shards' `nodes` still has a slot map. Enabling sharding on `first` again
    would hide the loss of its keys.
    """
    if is_lost(first):
        last_version = shards.last_map_version(first)  # removed shards may outlive `ironkv shards disable`
        for node in nodes:
            with suppress(OSError, ErrorReply), node.connect() as client:
                status = shard_status.status_of(client)
                if status is not None and status.version > last_version:
                    raise Refused(LOST.format(name=first.name))


def say_founding(options: argparse.Namespace, first: ClusterClient) -> None:
    """Say what it means for a cluster to become the first shard."""
    say(options, FOUNDING.format(name=first.name))
    if is_unjoined(first):
        say(options, MAY_BE_LOST.format(name=first.name))


def short(ranges: str) -> str:
    """Return ranges for a table, without the last ones if they are many."""
    return ranges if len(ranges) <= SHOWN_MAX else f"{ranges[:SHOWN_MAX].rpartition(',')[0]},…"


def say(options: argparse.Namespace, text: str) -> None:
    with arguments.commentary(options):
        output.line(with_connection(text, options))


# -- a further shard


def check_first(first: ClusterClient) -> None:
    """Raise Refused unless a cluster without shards can become the first one."""
    _require(first, [*shard_requirements.steps_to_shard(first, shard_requirements.nodes_of(first))])


def check_new(first: ClusterClient, new: ClusterClient) -> None:
    """Raise Refused unless a cluster can become a further shard."""
    status = shards.current_status(first)
    own = shards.current_status(new)
    ours = shard_requirements.nodes_of(first)
    theirs = shard_requirements.nodes_of(new)
    if own is None and status is not None and _is_at(status.named(new.name), new):
        raise Refused(LOST.format(name=new.name))
    if status is None and own is not None and _is_at(own.named(first.name), first):
        # Unless the first shard has removed this one and then given up its map, which it will continue.
        if own.version > shards.last_map_version(first):
            raise Refused(LOST.format(name=first.name))
    elif own is not None and (status is None or not shards.belong_together(first, new)):
        raise Refused(
            f"{new.name} is a shard of another cluster, and cannot be added to this one: name a node of an "
            "empty cluster"
        )
    steps = [] if own is not None else [*shard_requirements.steps_to_shard(new, theirs)]
    if new.name == first.name or (status is not None and status.named(new.name)):
        steps.append(f"Start a cluster with another cluster.name: a shard is already named {new.name}.")
    steps += shard_requirements.steps_to_join(ours, theirs)
    steps += shard_requirements.steps_to_equal_access(first, new)
    _require(new, steps)


def settings_to_copy(options: argparse.Namespace, first: ClusterClient, new: ClusterClient) -> dict[str, str]:
    """Return the values of CONFIG SET that a new shard has missed, and name them.

    Its files may still have the former values, such as an eviction policy that would delete keys.
    """
    ours, theirs = (
        commanded_values(read_status(each.access, "raft", "health", parameters=["*"]))
        for each in (first, new)
    )
    # The first shard distributes these two by itself.
    left_out = {*theirs, "requirepass", "notify-keyspace-events"}
    values = {name: value for name, value in ours.items() if name not in left_out}
    if values:
        listed = ", ".join(f"{name} {shlex.quote(value)}" for name, value in values.items())
        say(options, f"{new.name} gets the values that CONFIG SET has given to {first.name}: {listed}.")
    return values


def copy_settings(new: ClusterClient, values: Mapping[str, str]) -> None:
    """Send the result of `settings_to_copy` to the new shard. Raises Refused."""
    try:
        if values:
            new.call("CONFIG", "SET", *chain.from_iterable(values.items()))
    except ErrorReply as error:
        raise Refused(
            f"{new.name} is not added, because it refuses a setting: {error}. To give it a value of its own, "
            "send CONFIG SET to it, and repeat this command"
        ) from error


def _is_at(shard: shard_status.ShardInfo | None, cluster: ClusterClient) -> bool:
    """Return whether a member of a cluster has the address of a node of this shard.

    The address that the user has given would not do, because it may be that of a proxy.
    """
    if shard is None:
        return False
    addresses = {(each["host"], each["port"]) for each in maps(cluster.call("RAFT", "MEMBERS"))}
    return any((each.host, each.port) in addresses for each in shard.members)


def _require(cluster: ClusterClient, steps: Sequence[str]) -> None:
    if steps:
        where = f"{cluster.name} at {cluster.access.host}:{cluster.access.port}"
        lines = [f"Before {where} can be a shard:", *(f"  {n}. {step}" for n, step in enumerate(steps, 1))]
        print("\n".join(lines), file=sys.stderr)
        raise Refused(f"{cluster.name} cannot be a shard yet, so nothing was changed")


# -- the way back


def check_alone(status: ShardingStatus) -> None:
    """Raise Refused unless the first shard can give up its map."""
    if others := [shard.name for shard in status.shards[1:]]:
        raise Refused(
            f"only the last shard can be disabled: first remove {', '.join(others)} "
            "(`ironkv shards remove SHARD`)"
        )


# -- slots


class Change:
    """Transfers of slots, which follow the moves that are under way."""

    def __init__(self, options: argparse.Namespace, first: ClusterClient) -> None:
        self._options = options
        self._first = first
        self.status = current(first)
        self.earlier = shard_plan.under_way(self.status)
        self.owners = shard_plan.after(shard_plan.owners(self.status), self.earlier)
        """Owners once the moves in progress have completed."""
        self.feeds = self._read_feeds()
        """Stream of a change feed, by its slot. Such a slot cannot move."""
        self.transfers: Sequence[PlannedTransfer] = ()
        self._contents: dict[str, ShardContents] = {}

    def _read_feeds(self) -> dict[int, bytes]:
        """Return the streams of all change feeds, by hash slot. Shards that are down are skipped here."""

        def read(shard: shard_status.ShardInfo) -> list[FeedInfo]:
            with suppress(NoLeader), shards.leader_of(shard, self._first.access, shards.ELECTION_S) as leader:
                return [] if is_lost(leader) else list_feeds(leader)
            return []

        with ThreadPoolExecutor(8) as pool:
            found = pool.map(read, [shard for shard in self.status.shards if shard.up])
            return {slot_of(feed.stream): feed.stream for feeds in found for feed in feeds}

    @property
    def pinned(self) -> int:
        """The slots with change feeds."""
        return sum(1 << slot for slot in self.feeds)

    def plan(self, transfers: Sequence[PlannedTransfer]) -> None:
        """Show the transfers. Raises Refused if a slot cannot move, a shard is down, or memory is lacking."""
        self.transfers = transfers
        for slot, stream in self.feeds.items():
            if _slots_of(transfers) >> slot & 1:
                raise Refused(
                    f"slot {slot} has the change feed {output.shown(stream)}, so nothing was moved. Remove "
                    "the feed with CHANGEFEED DROP, and create it again after the move"
                )
        if self.status.moves:
            slots = output.counted(sum(each.slots.bit_count() for each in self.earlier), "slot")
            say(self._options, f"In progress: {output.counted(len(self.status.moves), 'move')} with {slots}.")
        if not transfers:
            return
        self._read_contents()
        table = output.table("", "from", "to", ">slots", "ranges", ">keys", ">memory")
        table.title = None
        for source, target, moving in transfers:
            contents = self._contents[source]
            output.row(
                table, source, target, f"{moving.bit_count():,}", short(format_slots(moving)),
                f"{contents.keys_in(moving):,}", output.size(contents.bytes_in(moving)),
            )  # fmt: skip
        with arguments.commentary(self._options):
            output.report(table)
        if not self._options.ignore_memory:
            self._check_memory()

    def _read_contents(self) -> None:
        names = {name for each in (*self.earlier, *self.transfers) for name in each[:2]}
        concerned = [shard for shard in self.status.shards if shard.name in names]

        def read(shard: shard_status.ShardInfo) -> ShardContents:
            with shards.leader_of(shard, self._first.access, shards.ELECTION_S) as leader:
                if is_lost(leader):
                    raise Refused(LOST.format(name=shard.name))
                return ShardContents.read(leader)

        with ThreadPoolExecutor(8) as pool:
            self._contents = dict(
                zip((each.name for each in concerned), pool.map(read, concerned), strict=True)
            )

    def _check_memory(self) -> None:
        for target in dict.fromkeys(each.target for each in self.transfers):
            arriving = [each.slots for each in (*self.earlier, *self.transfers) if each.target == target]
            needed = sum(self._bytes_in(slots) for slots in arriving)
            if (room := self._contents[target].room) is not None and needed > room.free:
                raise Refused(
                    f"{target} has too little memory, so nothing was moved: the keys need about "
                    f"{output.size(needed)}, and {room.node} has {output.size(room.free)} left below "
                    f"{room.limit}. Give it more memory, or use --ignore-memory if the estimate is wrong"
                )

    def _bytes_in(self, slots: int) -> int:
        return sum(contents.bytes_in(slots) for contents in self._contents.values())

    def facts(self) -> dict[str, object]:
        """Return the plan for --json."""
        return {
            "dry_run": self._options.dry_run,
            "moves_under_way": len(self.status.moves),
            "transfers": [
                {
                    "source": source, "target": target, "slots": format_slots(slots),
                    "slot_count": slots.bit_count(), "keys": self._contents[source].keys_in(slots),
                    "bytes": self._contents[source].bytes_in(slots),
                }
                for source, target, slots in self.transfers
            ],
        }  # fmt: skip

    def confirm(self) -> None:
        if self.transfers:
            slots = sum(each.slots.bit_count() for each in self.transfers)
            confirm(self._options, f"Move {output.counted(slots, 'slot')}?")

    def run(self, *, wait: bool = True) -> None:
        """Start the transfers, and wait for them and for the earlier moves. Raises Refused, Unreachable."""
        try:
            if _slots_of(self.earlier) & _slots_of(self.transfers):  # a slot is part of one move at most
                self._watch(self.earlier)
                self.earlier = []
            self._submit()
            if wait and (self.earlier or self.transfers):
                shards.wait_until_known(self._watch([*self.earlier, *self.transfers]), self._first.access)
        except KeyboardInterrupt:
            print(f"\n{with_connection(GO_ON, self._options)}.", file=sys.stderr)
            raise
        except NoLeader as error:
            raise Refused(f"{error}. Moves that have started will continue once there is a leader") from error

    def _submit(self) -> None:
        if not self.transfers:
            return
        words = [word for each in self.transfers for word in (each.target, format_slots(each.slots))]
        try:
            self._first.call("SHARDS", "MOVE", *words)
        except ErrorReply:  # after a lost reply, the second attempt meets the moves of the first
            status = current(self._first)
            if _missing(
                shard_plan.after(shard_plan.owners(status), shard_plan.under_way(status)), self.transfers
            ):
                raise

    def _watch(self, transfers: Sequence[PlannedTransfer]) -> ShardingStatus:
        """Report the progress until none of these slots moves. Raises Refused if some have not arrived."""
        slots = _slots_of(transfers)
        with output.progress(self._options.quiet) as report:
            while True:
                status = current(self._first)
                moves = [move for move in status.moves if bits_of(move.slots) & slots]
                if not moves:
                    break
                report(*_progress(status, moves, slots.bit_count()))
                time.sleep(POLL_S)
        if missing := _missing(shard_plan.owners(status), transfers):
            raise Refused(f"the moves of {output.counted(missing, 'slot')} were cancelled")
        return status


def _slots_of(transfers: Sequence[PlannedTransfer]) -> int:
    slots = 0
    for each in transfers:
        slots |= each.slots
    return slots


def _missing(owners: shard_plan.Owners, transfers: Sequence[PlannedTransfer]) -> int:
    """Return the number of slots that their targets do not own."""
    return sum((each.slots & ~owners.get(each.target, 0)).bit_count() for each in transfers)


def obstacle_of(status: ShardingStatus, move: shard_status.MoveInfo) -> str:
    """Return why a running slot move is stuck; empty if it is progressing, or is still queued."""
    down = [each.name for each in status.shards if each.name in (move.source, move.target) and not each.up]
    if move.state == "waiting":
        return ""
    return f"{down[0]} has no leader, or cannot be reached" if down else move.obstacle


def _progress(
    status: ShardingStatus, moves: Sequence[shard_status.MoveInfo], total: int
) -> tuple[str, float | None]:
    left = sum(shard_status.count(move.slots) for move in moves)
    text = f"moving slots: {max(total - left, 0):,} of {total:,}"
    for move in status.moves:
        if obstacle := obstacle_of(status, move):
            return f"{text}; move {move.id} waits, because {obstacle}", None
    copied = sum(shard_status.count(move.slots) * move.copied / move.keys for move in moves if move.keys)
    return text, max(total - left + copied, 0) / total
