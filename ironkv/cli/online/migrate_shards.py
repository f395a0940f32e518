"""`ironkv migrate` into a sharded cluster: each shard follows the primary of the source with the same slots.

The steps are those of `migrate`, for all shards together. All primaries delay their writes until all shards
have caught up, and only then any shard accepts writes.

The slots must stay where they are. The tool compares them while it runs, and again during the pause. A slot
that moves away and back in between does no harm unless it has keys, and at its first key the shard of the
primary that receives it stops (`state.commands.admin.follow`).
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from ironkv.admin.client import shards
from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Argument, Client, ErrorReply, info
from ironkv.cli import output
from ironkv.cli.failure import Refused
from ironkv.cli.online import redis_cluster
from ironkv.cli.online.redis_cluster import Node, SlotMoves
from ironkv.cli.online.source_fence import (
    CATCH_UP_S,
    NEAR_BYTES,
    SourceFence,
    is_fenced,
    offset_of,
    raised,
)
from ironkv.state.tables.shard_map import Ranges, format_ranges

LOOK_EVERY_S: Final = 1.0
"""Interval in which the slots of the source are compared, and every second time the progress is shown."""
MOVES_S: Final = 120.0
"""Maximum seconds for giving the empty shards their slots."""
BEGIN_AGAIN: Final = "Let the source finish its moves, then run `ironkv migrate --abort`, and begin again"

Fields = Mapping[str, str]


class Target(NamedTuple):
    """Shard of the IronKV cluster."""

    name: str
    slots: Ranges
    leader: ClusterClient

    def status(self) -> Fields:
        return info(self.leader.call("INFO", "migration"))


@contextlib.contextmanager
def targets(way: Access) -> Iterator[list[Target]]:
    """Provide the shards, the first one first, once no slot moves between them. Raises Refused, OSError."""
    give_up = time.monotonic() + MOVES_S
    with shards.first_leader(way) as first:
        while (status := shards.current_status(first)) is not None and not status.is_settled:
            if time.monotonic() > give_up:
                raise Refused(
                    "slots are moving between the shards, or one is down: see `ironkv shards status`"
                )
            time.sleep(0.05)
    assert status is not None
    with contextlib.ExitStack() as stack:
        yield [
            Target(each.name, each.slots, stack.enter_context(shards.leader_of(each, way)))
            for each in status.shards
        ]


def wrong_count(primaries: int, count: int) -> Refused:
    """Return the error for a cluster with another number of shards than the source has primaries."""
    step = f"add {primaries - count} with `ironkv shards add`"
    if count > primaries:
        step = f"remove {count - primaries} with `ironkv shards remove`"
    return Refused(
        f"the source has {primaries} {'primary' if primaries == 1 else 'primaries'} with slots, and this "
        f"cluster {output.counted(count, 'shard')}. Each primary needs one empty shard: {step}, and run this "
        "command again. After the migration, `ironkv shards` can change their number"
    )


# -- begin


def begin(way: Access, source: Access, describe: Callable[[Fields], str]) -> None:
    """Start the migration, and show it until all shards follow. `describe` words the progress of one."""
    primaries = redis_cluster.primaries([source])
    with targets(way) as found:
        if len(found) != len(primaries):
            raise wrong_count(len(primaries), len(found))
        if {each.slots for each in found} != {each.slots for each in primaries}:
            _assign(found, primaries)
    with targets(way) as found:
        pairs = _pairs(found, primaries)
        _check_functions(pairs)
        for target, primary in pairs:
            _follow(target, primary)
        keys = _watch(pairs, describe)
    output.line(f"{keys:,} keys are here, and all {len(pairs)} shards follow the source.")


def _assign(found: list[Target], primaries: list[Node]) -> None:
    """Give each empty shard the slots of one primary."""
    if any(each.status()["migration_state"] != "none" for each in found):
        _pairs(found, primaries)
    for each in found:
        if each.leader.call("DBSIZE"):
            raise Refused(f"{each.name} has keys, and only empty shards can follow. FLUSHALL deletes them")
    words = [(each.name, format_ranges(node.slots)) for each, node in zip(found, primaries, strict=True)]
    output.line("giving the shards the slots of the source's primaries")
    found[0].leader.call("SHARDS", "MOVE", *(word for pair in words for word in pair))


def _pairs(found: Sequence[Target], primaries: Sequence[Node]) -> list[tuple[Target, Node]]:
    """Return each shard with the primary that has its slots. Raises SlotMoves."""
    by_slots = {each.slots: each for each in primaries}
    for each in found:
        if each.slots not in by_slots:
            raise SlotMoves(
                f"the source has moved slots: none of its primaries has exactly those of {each.name}, "
                f"{format_ranges(each.slots) or 'none'}. {BEGIN_AGAIN}"
            )
    return [(each, by_slots[each.slots]) for each in found]


def _primaries(seeds: Sequence[Access]) -> list[Node]:
    """Return the primaries of a source that the shards follow already."""
    try:
        return redis_cluster.primaries(seeds)
    except SlotMoves as error:
        raise SlotMoves(f"{error}. {BEGIN_AGAIN}") from None


def _look_again(pairs: Sequence[tuple[Target, Node]]) -> None:
    """Raise Refused if the source moves a slot or has moved one, or if another primary has taken over."""
    primaries = _primaries([primary.access for _, primary in pairs])
    for (target, before), (_, now) in zip(pairs, _pairs([each for each, _ in pairs], primaries), strict=True):
        if before.address != now.address:
            raise _failed_over(target, now)


def _failed_over(target: Target, primary: Node) -> Refused:
    return Refused(
        f"the source has failed over to {primary.address}, which {target.name} does not follow. Run `ironkv "
        "migrate SOURCE` again, which copies that shard anew"
    )


def _check_functions(pairs: Sequence[tuple[Target, Node]]) -> None:
    """Raise Refused if a library would be lost: all shards take the functions of the first one."""
    (_, first), *others = pairs
    kept = redis_cluster.libraries(first)
    for _, primary in others:
        if redis_cluster.libraries(primary) - kept:
            raise Refused(
                f"{primary.address} has function libraries that {first.address} lacks, but all shards share "
                "theirs: load the same libraries into all primaries"
            )


def _follow(target: Target, primary: Node) -> None:
    source = primary.access
    status = target.status()
    if status.get("migration_source", primary.address) != primary.address:
        # Its copy may hold writes that the new primary never had.
        target.leader.call("IRONKV", "FOLLOW", "NO", "ONE", "DISCARD")
    target.leader.call("IRONKV", "FOLLOW", *follow_words(source))
    output.line(f"{target.name}: taking over {primary.address}, slots {format_ranges(primary.slots)}")


def follow_words(source: Access) -> list[Argument]:
    """Return the arguments of IRONKV FOLLOW for a source."""
    words: list[Argument] = [source.host, source.port]
    if source.context is not None:
        words.append("TLS")
    if source.password is not None:
        words += "AUTH", source.user, source.password
    return words


def _running(target: Target) -> Fields:
    """Return the status of a shard's migration. Raises Refused if it has ended."""
    status = target.status()
    if status["migration_state"] == "none":
        raise Refused(f"the migration of {target.name} was ended")
    if status["migration_state"] == "stopped":
        raise Refused(f"the migration of {target.name} has stopped: {status['migration_error']}. See --abort")
    return status


def _watch(pairs: Sequence[tuple[Target, Node]], describe: Callable[[Fields], str]) -> int:
    """Show the progress until all shards follow, and return the number of transferred keys."""
    looks = 0
    looked_at = time.monotonic()
    while True:
        statuses = {target.name: _running(target) for target, _ in pairs}
        behind = {
            name: status
            for name, status in statuses.items()
            if (status["migration_state"], status.get("migration_link")) != ("following", "up")
        }
        if not behind or time.monotonic() - looked_at >= LOOK_EVERY_S:
            _look_again(pairs)
            looks = looks + 1
            looked_at = time.monotonic()
            for name, status in behind.items() if looks % 2 else ():
                output.line(f"{name}: {describe(status)}")
        if not behind:
            return sum(int(status["migration_keys"]) for status in statuses.values())
        time.sleep(0.1)


# -- finish


def finish(way: Access, source_of: Callable[[Fields], Access], *, force: bool) -> None:
    """Make the switch. `source_of` returns access to the source that a shard follows."""
    with targets(way) as found, contextlib.ExitStack() as stack:
        statuses = [each.status() for each in found]
        seeds = [source_of(status) for status in statuses if status["migration_state"] != "none"]
        if not seeds:
            raise Refused("nothing to finish: no shard follows a source")
        everything = _pairs(found, _primaries(seeds))
        _check_functions(everything)
        links: list[_Link] = []
        for (target, primary), status in zip(everything, statuses, strict=True):
            client = stack.enter_context(primary.access.connect())
            if status["migration_state"] != "none":
                links.append(_Link(target, primary, client, force=force))
            elif not is_fenced(client):  # else an earlier switch was interrupted after this shard
                raise Refused(f"{target.name} does not follow {primary.address}: run `ironkv migrate SOURCE`")
        took = _switch(links, everything)
        unfenced = _fence_replicas(seeds)
    output.line(f"all {len(found)} shards accept writes. No server accepted writes for {took:.2f} s")
    output.line(f"clients: replace the addresses of the source by {way.host}:{way.port}, or any other node")
    min(links, key=lambda link: (link.fence.is_durable, link.fence.may_refuse)).explain()
    for address in unfenced:
        output.line(f"source:  stop its replica {address}, which would accept writes after a failover")


class _Link:
    """Shard that follows a primary, with a connection to that primary. The constructor raises Refused."""

    def __init__(self, target: Target, primary: Node, source: Client, *, force: bool) -> None:
        self.target = target
        self._primary = primary
        self._source = source
        self.missing_bytes()
        self.fence = SourceFence(source)
        self.fence.check(force=force)

    def missing_bytes(self) -> int:
        """Return how much of the primary's stream the shard lacks. Raises Refused."""
        replid, offset = offset_of(self._source)
        status = _running(self.target)
        if status["migration_source"] != self._primary.address:
            raise _failed_over(self.target, self._primary)
        if status["migration_state"] != "following" or status["migration_replid"] != replid:
            raise Refused(f"{self.target.name} does not have all keys of {self._primary.address} yet")
        return offset - int(status["migration_offset"])

    def explain(self) -> None:
        self.fence.explain(self._primary.address)


def _switch(links: Sequence[_Link], everything: Sequence[tuple[Target, Node]]) -> float:
    """Move the writes to the shards, and return the seconds in which no server accepted any."""
    _catch_up(links, NEAR_BYTES, 0.1)
    began = time.monotonic()
    with raised([link.fence for link in links]):
        _catch_up(links, 0, 0.002)
        _look_again(everything)  # no key can move now, because that is a write
    # From here on nothing is undone: the outcome of the next commands may be unknown.
    try:
        for link in links:
            link.target.leader.call("IRONKV", "FOLLOW", "NO", "ONE")
        return time.monotonic() - began
    except (OSError, ErrorReply) as error:
        raise Refused(f"{error}. Some shards may accept writes already: repeat --finish") from error
    finally:
        for link in links:
            with contextlib.suppress(OSError):  # its pause ends by itself
                link.fence.reject_delayed()


def _catch_up(links: Sequence[_Link], near_bytes: int, pause_s: float) -> None:
    give_up = time.monotonic() + CATCH_UP_S
    for link in links:
        while link.missing_bytes() > near_bytes:
            if time.monotonic() > give_up:
                raise Refused(
                    f"{link.target.name} did not catch up within {CATCH_UP_S:.0f} s. Try again later"
                )
            time.sleep(pause_s)


def _fence_replicas(seeds: Sequence[Access]) -> list[str]:
    """Let the replicas refuse writes once they are promoted. Return those that cannot."""
    unfenced = []
    for node in redis_cluster.nodes(seeds):
        try:
            if "slave" in node.flags:
                with node.access.connect() as client:
                    SourceFence(client).refuse()
        except (OSError, ErrorReply):
            unfenced.append(node.address)
    return unfenced


# -- abort


def abort(way: Access) -> None:
    """Delete what has arrived at all shards, and stop following."""
    with targets(way) as found:
        following = [each for each in found if each.status()["migration_state"] != "none"]
        if not following:
            raise Refused("there is no migration to abort")
        for each in found:
            if each not in following and each.leader.call("DBSIZE"):
                raise Refused(
                    f"{each.name} has keys and accepts writes, so a switch may have been interrupted: repeat "
                    "--finish, or delete its keys with FLUSHALL"
                )
        for each in following:
            each.leader.call("IRONKV", "FOLLOW", "NO", "ONE", "DISCARD")
    output.line("the migration is aborted, and all shards are empty. The source was not changed")
