"""Starts, finishes and aborts a live migration from Redis, for `ironkv migrate`.

Each IronKV shard replicates, or *follows*, the Redis primary that has the same hash slots. A cluster without
shards counts as one shard, and follows the server that the operator has named. The Redis side is called the
*source*.

`--finish` performs the *switch*, which moves the writes from Redis to IronKV. Each step is done for all
shards before the next:

1. Redis's replicas are configured to reject writes if they are ever promoted (`source_replicas`).
2. Proxies that relay to Redis hold their requests, and the primaries pause all writes (CLIENT PAUSE).
3. The shards receive the rest of the replication streams.
4. The primaries are *fenced*: they reject all writes (`min-replicas-to-write`). So two servers never accept
   writes for the same key.
5. The shards stop following and accept writes, by an entry in their logs (`switch_log`).

If a step before the last one fails, the earlier steps are undone. Before it starts, the switch waits until
the search indexes are built, and until any Sentinels confirm the primary that the cluster follows.

A Redis Cluster must not move slots during the migration. The tool checks this while it runs, and again during
the pause. The checks miss a slot that moves to another primary and back between two of them. That is harmless
if the slot is empty. If it has keys, the other primary replicates them to a shard that does not own the slot,
and that shard stops its migration (`modules.migration.commands.follow`).
"""

import contextlib
import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from ironkv.admin.client import shard_status
from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Argument, Client, ErrorReply, InvalidReply, info, maps
from ironkv.cli import output
from ironkv.cli.failure import Refused
from ironkv.modules.migration.checks import describe_progress
from ironkv.modules.migration.cli import (
    comparison,
    index_copy,
    redis_cluster,
    relays,
    source_replicas,
    switch_log,
    transfer_estimate,
)
from ironkv.modules.migration.cli.migration_lock import MigrationLocked, lock, locked_nodes
from ironkv.modules.migration.cli.redis_cluster import SlotMoves, SourceNode
from ironkv.modules.migration.cli.sentinel_source import MigrationSource, SentinelSet
from ironkv.modules.migration.cli.source_fence import (
    CATCH_UP_S,
    NEAR_BYTES,
    SourceFence,
    check_tag,
    is_fenced,
    offset_of,
    raised,
    tag_of,
)
from ironkv.modules.migration.client.source_indexes import IndexesRefused, read_indexes
from ironkv.modules.migration.state.migration import format_address, parse_address
from ironkv.modules.migration.state.switch import SCAN_MARK, Standing
from ironkv.modules.shards import client as shards
from ironkv.state.slot_ranges import Ranges, format_ranges

LOOK_EVERY_S: Final = 1.0
"""Interval in which the slots of the source are compared, and every second time the progress is shown."""
MOVES_S: Final = 120.0
"""Maximum seconds for giving the empty shards their slots."""
FAILOVER_S: Final = 60.0
"""Maximum seconds for which the switch waits until a failover of the source has completed."""
BEGIN_AGAIN: Final = (
    "Wait until the source has finished resharding, run `ironkv migrate --abort`, and start the migration "
    "again"
)

Fields = Mapping[str, str]
"""Fields of a reply to INFO."""


class TargetShard(NamedTuple):
    """Shard of the IronKV cluster."""

    name: str
    """Empty if this is the only shard."""
    slots: Ranges
    leader: ClusterClient

    @property
    def subject(self) -> str:
        """Words for the shard in a message."""
        return self.name or "the cluster"

    def status(self) -> Fields:
        return info(self.leader.call("INFO", "migration"))


def has_several_shards(cluster: ClusterClient) -> bool:
    return int(info(cluster.call("INFO", "cluster")).get("shard_count", 1)) > 1


@contextlib.contextmanager
def _targets(cluster: ClusterClient) -> Iterator[list[TargetShard]]:
    """Context manager that yields the IronKV shards, each with a client for its leader.

    It first waits until no slots are moving between the shards. The shards are in the order of the cluster's
    slot map. Raises Refused or OSError.
    """
    if not has_several_shards(cluster):
        yield [TargetShard(shard_status.ONLY_SHARD.name, shard_status.ONLY_SHARD.slots, cluster)]
        return
    give_up = time.monotonic() + MOVES_S
    with shards.first_leader(cluster.access) as first:
        while (status := shards.current_status(first)) is not None and not status.is_settled:
            if time.monotonic() > give_up:
                raise Refused(
                    "slots are moving between the shards, or a shard is down: see `ironkv shards status`"
                )
            time.sleep(0.05)
    assert status is not None
    with contextlib.ExitStack() as stack:
        yield [
            TargetShard(each.name, each.slots, stack.enter_context(shards.leader_of(each, cluster.access)))
            for each in status.shards
        ]


def check_single_primary(source: Access) -> None:
    """Raise Refused if the source has only a part of the keys."""
    with source.connect() as client:
        is_cluster = info(client.call("INFO")).get("cluster_enabled") == "1"
        primaries = int(info(client.call("CLUSTER", "INFO"))["cluster_size"]) if is_cluster else 1
    if primaries != 1:
        raise _wrong_count(primaries, 1)


def _wrong_count(primaries: int, count: int) -> Refused:
    """Return the error for a cluster with another number of shards than the source has primaries."""
    step = f"add {primaries - count} with `ironkv shards add ADDRESS`"
    if count > primaries:
        step = f"remove {count - primaries} with `ironkv shards remove SHARD`"
    return Refused(
        f"the source has {primaries} {'primary' if primaries == 1 else 'primaries'} with slots, but this "
        f"cluster has {output.counted(count, 'shard')}. Each primary needs one empty shard: {step}, and run "
        "this command again. After the migration, you can change the number of shards with `ironkv shards`"
    )


# -- begin


def begin(cluster: ClusterClient, named: MigrationSource, *, ignores_relays: bool) -> None:
    """Start the migration, and show it until all shards follow. Raises Refused, OSError, ErrorReply."""
    source = named.server
    product = _check_source(cluster, named)
    switched = _switched_shards(cluster)
    if not ignores_relays:
        relays.refuse_for_redis_cluster(cluster, source)
    _check_indexes(cluster, source)
    if has_several_shards(cluster):
        primaries = redis_cluster.primaries([source])
        with _targets(cluster) as found:
            if len(found) != len(primaries):
                raise _wrong_count(len(primaries), len(found))
            if {each.slots for each in found} != {each.slots for each in primaries}:
                _assign(found, primaries)
    else:
        check_single_primary(source)
        primaries = [redis_cluster.only_node(source)]
    with _targets(cluster) as found:
        pairs = _pairs(found, primaries)
        _check_functions(pairs)
        comparison.report([each.access for each in primaries], found[0].leader.find_leader())
        pairs = [(target, primary) for target, primary in pairs if target.name not in switched]
        for target, primary in pairs:
            _follow(target, named._replace(server=primary.access), product)
        keys = _show_progress(pairs)
    following = f"all {len(pairs)} shards replicate" if len(pairs) > 1 else "the cluster replicates"
    if switched:
        following = f"all shards but {', '.join(switched)} (already switched) replicate"
    arrived = "1 key is" if keys == 1 else f"{keys:,} keys are"
    output.line(f"{arrived} copied, and {following} new writes from the source.")
    index_copy.explain_followed(cluster)
    if not ignores_relays and (warning := relays.mismatch(cluster)):
        output.line(warning)


def _switched_shards(cluster: ClusterClient) -> list[str]:
    """Return the shards that an interrupted switch has reached. Raises Refused after a complete one."""
    with _targets(cluster) as found:
        attempts = {each.name: switch_log.settle(each.leader) for each in found}
    switch_log.check_no_switch([*attempts.values()])
    return [name for name, attempt in attempts.items() if attempt.standing is Standing.SWITCHED]


def _check_source(cluster: ClusterClient, source: MigrationSource) -> str:
    """Return name and version of a source that can be followed. Raises Refused, OSError."""
    with source.server.connect() as client:
        fields = info(client.call("INFO"))
        (listeners,) = client.pipeline([["PUBSUB", "NUMSUB", "__sentinel__:hello"]])
    if "sentinel_masters" in fields:
        address = format_address(source.server.host, source.server.port)
        raise Refused(f"the source is a Sentinel: name it as redis+sentinel://{address}/MASTER")
    if "ironkv_version" in fields:
        raise Refused(
            "the source is an IronKV node, not a Redis server: use `ironkv backup` to copy its data"
        )
    if source.sentinels is None and isinstance(listeners, list) and listeners[1]:
        output.line(
            "Sentinel monitors this server. To keep migrating through failovers, see "
            "docs/migration.md#with-sentinel"
        )
    logins = [source.server, *(source.sentinels.members if source.sentinels else ())]
    has_password = any(login.password is not None for login in logins)
    if has_password and info(cluster.call("INFO", "host")).get("host_cluster_secret") == "none":
        output.line(
            "without cluster.secret, the nodes will store the source's password on disk in plain text"
        )
    if "valkey_version" in fields:
        return f"Valkey {fields['valkey_version']}"
    return f"Redis {fields.get('redis_version', '')}"


def _check_indexes(cluster: ClusterClient, source: Access) -> None:
    """Raise Refused if the source has a search index that cannot be created in this cluster.

    The cluster's leader would detect that too, but only after making the source start a full sync.
    """
    with source.connect() as client:
        indexes = read_indexes(client.call)
        is_cluster = info(client.call("INFO")).get("cluster_enabled") == "1"
        if indexes.names and is_cluster and info(client.call("CLUSTER", "INFO"))["cluster_size"] != "1":
            raise index_copy.no_indexes_on_shards(indexes.names)  # several primaries would need shards
    if indexes.names and index_copy.is_sharded(cluster):
        raise index_copy.no_indexes_on_shards(indexes.names)
    try:
        indexes.check()
    except IndexesRefused as error:
        raise Refused(str(error)) from None


def _assign(found: list[TargetShard], primaries: list[SourceNode]) -> None:
    """Give each empty shard the slots of one primary."""
    if any(each.status()["migration_state"] != "none" for each in found):
        _pairs(found, primaries)
    for each in found:
        if each.leader.call("DBSIZE"):
            raise Refused(
                f"{each.name} has keys, but a migration needs empty shards. FLUSHALL deletes the keys"
            )
    words = [(each.name, format_ranges(node.slots)) for each, node in zip(found, primaries, strict=True)]
    output.line("assigning each shard the hash slots of one primary of the source")
    found[0].leader.call("SHARDS", "MOVE", *(word for pair in words for word in pair))


def _pairs(
    found: Sequence[TargetShard], primaries: Sequence[SourceNode]
) -> list[tuple[TargetShard, SourceNode]]:
    """Return each shard with the primary that has its slots. Raises SlotMoves."""
    by_slots = {each.slots: each for each in primaries}
    for each in found:
        if each.slots not in by_slots:
            raise SlotMoves(
                f"the source has moved slots: none of its primaries has exactly the slots of {each.name} "
                f"({format_ranges(each.slots) or 'none'}). {BEGIN_AGAIN}"
            )
    return [(each, by_slots[each.slots]) for each in found]


def _primaries(seeds: Sequence[Access]) -> list[SourceNode]:
    """Return the primaries of a source that the shards follow already."""
    try:
        return redis_cluster.primaries(seeds)
    except SlotMoves as error:
        raise SlotMoves(f"{error}. {BEGIN_AGAIN}") from None


def _check_unchanged(pairs: Sequence[tuple[TargetShard, SourceNode]]) -> None:
    """Raise Refused if the source moves a slot or has moved one, or if another primary has taken over."""
    if len(pairs) == 1:  # the operator has named the server, and no slot can leave the only shard
        return
    primaries = _primaries([primary.access for _, primary in pairs])
    for (target, before), (_, now) in zip(pairs, _pairs([each for each, _ in pairs], primaries), strict=True):
        if before.address != now.address:
            raise _failed_over(target, now)


def _failed_over(target: TargetShard, primary: SourceNode) -> Refused:
    return Refused(
        f"the source has failed over to {primary.address}, but {target.subject} does not replicate from that "
        "server yet. Run `ironkv migrate SOURCE` again"
    )


def _check_functions(pairs: Sequence[tuple[TargetShard, SourceNode]]) -> None:
    """Raise Refused if a library would be lost: all shards take the functions of the first one."""
    (_, first), *others = pairs
    if not others:
        return
    kept = redis_cluster.libraries(first)
    for _, primary in others:
        if redis_cluster.libraries(primary) - kept:
            raise Refused(
                f"{primary.address} has function libraries that {first.address} does not have, but all "
                "IronKV shards share one set of libraries: load the same libraries into all primaries"
            )


def _follow(target: TargetShard, source: MigrationSource, product: str) -> None:
    """Let a shard follow a primary. `product` is the name and the version of the source."""
    address = format_address(source.server.host, source.server.port)
    status = target.status()
    is_running = status["migration_state"] not in ("none", "stopped")
    if is_running and status["migration_source"] != address:
        if not target.name:  # the slots have shown that a shard's source is the same
            _check_same_source(status, source.server)
        output.line(f"the source has moved from {status['migration_source']} to {address}")
    if is_running and "migration_sentinels" in status and source.sentinels is None:
        output.line("the cluster no longer asks the Sentinels, so it will not follow a failover")
    if status["migration_state"] != "following":
        for text in transfer_estimate.describe(source.server):
            output.line(f"{address}: {text}" if target.name else text)
    target.leader.call("IRONKV", "FOLLOW", *_follow_words(source))
    if target.name:
        output.line(f"{target.name}: migrating from {address}, slots {format_ranges(target.slots)}")
    else:
        output.line(f"migrating from {product} at {address}")
    if source.sentinels is not None:
        count = output.counted(len(source.sentinels.members), "Sentinel")
        output.line(f"following the failovers of {source.sentinels.master_name} through {count}")


def _check_same_source(status: Fields, new: Access) -> None:
    """Raise Refused if `new`, the source's new address according to the operator, clearly has other data.

    Following that server would replace all keys copied so far. `status` has the fields of the cluster's `INFO
    migration`. The address is accepted if its server has the replication id that the cluster follows.

    A different id alone proves nothing, because Redis remembers only its last two ids, and there may have
    been several failovers. So the address is rejected only if there has been no failover: the server at the
    old address is still a primary, and is still replicating to the cluster.
    """
    replid = status["migration_replid"]
    with new.connect() as client:
        replication = info(client.call("INFO", "replication"))
    if replid in (replication.get("master_replid"), replication.get("master_replid2")):
        return
    if status.get("migration_link") != "up":
        return
    old = status["migration_source"]
    try:
        with new.connect(*parse_address(old), timeout=source_replicas.REACH_S) as client:
            replication = info(client.call("INFO", "replication"))
    except OSError, ErrorReply:
        return
    if (replication.get("role"), replication.get("master_replid")) == ("master", replid):
        raise Refused(
            f"the cluster replicates from {old}, which is still a primary, and the server that you named has "
            "other data. To migrate from another source, run --abort first"
        )


def _follow_words(source: MigrationSource) -> list[Argument]:
    """Return the arguments of IRONKV FOLLOW for a source."""
    server = source.server
    words: list[Argument] = [server.host, server.port]
    if server.context is not None:
        words.append("TLS")
    if server.password is not None:
        words += "AUTH", server.user, server.password
    if source.sentinels is not None:
        words += source.sentinels.follow_words(source.epoch)
    return words


def _is_following(status: Fields) -> bool:
    """Return whether a shard has all keys, gets the source's writes, and answers reads."""
    is_lost = status.get("migration_source_lost") == "1"
    return status["migration_state"] == "following" and status.get("migration_link") == "up" and not is_lost


def _running(target: TargetShard) -> Fields:
    """Return the status of a shard's migration. Raises Refused unless it is running."""
    status = target.status()
    migration = f"the migration of {target.name}" if target.name else "the migration"
    if status["migration_state"] == "none":
        raise Refused(f"{migration} is no longer running: another command has finished or aborted it")
    if status["migration_state"] == "stopped":
        raise Refused(
            f"{migration} has stopped: {status['migration_error']}. Fix the cause, run --abort, and start "
            "again"
        )
    return status


def _show_progress(pairs: Sequence[tuple[TargetShard, SourceNode]]) -> int:
    """Show the progress until all shards follow, and return the number of transferred keys."""
    looks = 0
    explained: set[str] = set()
    unmeasured = {target.name: primary.access for target, primary in pairs}
    next_look = time.monotonic()
    while True:
        statuses = {target.name: _running(target) for target, _ in pairs}
        behind = {name: status for name, status in statuses.items() if not _is_following(status)}
        for name, status in behind.items():
            why = status.get("migration_transfer_reason")
            if why and status["migration_transfer_id"] not in explained:
                explained.add(status["migration_transfer_id"])
                output.line(f"{name}: " * bool(name) + f"all keys are copied again, because {why}")
            if name in unmeasured and (seconds := transfer_estimate.measured_seconds(status)):
                _revise_estimate(name, unmeasured.pop(name), seconds)
        if not behind or time.monotonic() >= next_look:
            _check_unchanged(pairs)
            looks += 1
            next_look = time.monotonic() + LOOK_EVERY_S
            if looks % 2:
                for name, status in behind.items():
                    output.line(f"{name}: {describe_progress(status)}" if name else describe_progress(status))
        if not behind:
            return sum(int(status["migration_keys"]) for status in statuses.values())
        time.sleep(0.1)


def _revise_estimate(shard: str, source: Access, seconds: float) -> None:
    with contextlib.suppress(OSError, ErrorReply):  # the progress shows a source that has failed
        for text in transfer_estimate.describe(source, seconds):
            output.line(f"{format_address(source.host, source.port)}: {text}" if shard else text)


# -- finish


def finish(
    cluster: ClusterClient,
    source_of: Callable[[Fields], MigrationSource],
    *,
    force: bool,
    accepts_access: bool,
    ignores_relays: bool,
) -> None:
    """Perform the switch: make Redis reject writes, and make the cluster accept them.

    - `source_of` takes the fields of a shard's `INFO migration`, and returns the address and login of that
      shard's source.
    - `force` switches even if the source cannot be fenced or a proxy relays to another source, and does not
      wait for Sentinels or search indexes.
    - `accepts_access` allows the switch even if the cluster's users or passwords differ from the source's.
    - `ignores_relays` skips the checks of `relays`.

    Raises Refused, OSError or ErrorReply.
    """
    with _targets(cluster) as found, contextlib.ExitStack() as stack:
        is_sharded = len(found) > 1
        if not is_sharded and not force:
            if found[0].status()["migration_state"] == "following":
                index_copy.wait_until_indexed(cluster)
            _wait_for_sentinels(found[0], source_of)
        owner = secrets.token_hex(8)
        stack.enter_context(locked_nodes(found[0].leader, owner))
        if _has_switched(found):
            output.line("the switch has happened already: this cluster accepts writes")
            output.line(
                "source:  replicas that were down during the switch can still accept writes: keep them "
                "stopped"
            )
            return
        statuses = [each.status() for each in found]
        if not is_sharded and (state := statuses[0]["migration_state"]) != "following":
            raise Refused(
                f"cannot finish: the state of the migration is {state!r}, and must be 'following' (all keys "
                "are copied, and new writes are being replicated)"
            )
        sources = [source_of(status) for status in statuses if status["migration_state"] != "none"]
        if not sources:
            raise Refused(
                "nothing to finish: no shard replicates from a source. `ironkv migrate SOURCE` starts a "
                "migration"
            )
        seeds = [source.server for source in sources]
        relaying = 0
        if not ignores_relays:
            relays.refuse_for_redis_cluster(found[0].leader, seeds[0])
            if not force and (warning := relays.mismatch(found[0].leader)):
                raise Refused(f"{warning}. Nothing was changed")
            relaying = relays.count(found[0].leader)
        pairs = _pairs(found, _primaries(seeds) if is_sharded else [redis_cluster.only_node(seeds[0])])
        _check_functions(pairs)
        tag = tag_of(found[0].leader)
        followers: list[_FollowingShard] = []
        for (target, primary), status in zip(pairs, statuses, strict=True):
            client = stack.enter_context(primary.access.connect())
            lock(client, owner)  # first: `_FollowingShard` then finds a migration that another run finished
            if status["migration_state"] != "none":
                followers.append(_FollowingShard(target, primary, client, tag, force=force))
            elif not _was_switched(target, client):
                raise Refused(
                    f"{target.name} does not replicate from {primary.address}: run `ironkv migrate SOURCE`"
                )
        servers = [primary.access for _, primary in pairs]
        comparison.check(servers, found[0].leader.find_leader(), is_accepted=accepts_access)
        members = maps(cluster.call("RAFT", "MEMBERS"))
        replicas = source_replicas.replicas_of(sources, members)
        sentinels = None if force else sources[0].sentinels
        took, warnings = _switch(followers, pairs, replicas, sentinels, tag, force=force)
    weakest = min(followers, key=lambda each: (each.fence.is_durable, each.fence.may_refuse))
    accepting = f"all {len(found)} shards accept" if is_sharded else "this cluster accepts"
    output.line(f"{accepting} writes. Writes were paused for {took:.2f} s")
    if relaying:
        proxies = "1 relaying proxy moves its" if relaying == 1 else f"{relaying} relaying proxies move their"
        output.line(f"proxies: {proxies} clients to this cluster")
    if is_sharded:
        node = next((each for each in members if each["role"] == "leader"), members[0])
        address = f"{node['host']}:{node['port']}"
        output.line(f"clients: replace the addresses of the source by {address}, or any other node")
    elif name := statuses[0].get("migration_master_name"):
        addresses = ", ".join(format_address(each["host"], each["port"]) for each in members)
        output.line(f"clients: use a proxy, or replace the addresses of the Sentinels by {addresses}")
        output.line(f"         the master's name is still {name}: see docs/migration.md#with-sentinel")
    else:
        explain_addresses(weakest.source_address, members)
    index_copy.explain_followed(cluster)
    weakest.fence.explain()
    source_replicas.explain(replicas, warnings)


def _has_switched(found: Sequence[TargetShard]) -> bool:
    """Cancel any unfinished attempt to switch, and return whether all shards have already switched."""
    return {switch_log.settle(each.leader).standing for each in found} == {Standing.SWITCHED}


def _was_switched(target: TargetShard, primary: Client) -> bool:
    """Return whether an earlier, interrupted `--finish` has already switched the shard `target`.

    Call this for a shard that is not following its Redis `primary`. After a switch, the primary is fenced.
    But the fence alone is no proof, because the shard may have stopped following through `--abort`, which
    deletes its keys. So the shard must also have keys, unless the primary has none either.
    """
    return is_fenced(primary) and bool(target.leader.call("DBSIZE") or not primary.call("DBSIZE"))


def _wait_for_sentinels(target: TargetShard, source_of: Callable[[Fields], MigrationSource]) -> None:
    """Wait until the cluster follows the primary that the Sentinels confirm, if any. Raises Refused."""
    give_up = time.monotonic() + FAILOVER_S
    next_line = 0.0
    while (status := target.status())["migration_state"] not in ("none", "stopped"):
        sentinels = source_of(status).sentinels
        if sentinels is None:
            return
        doubt = sentinels.doubt(status["migration_source"])
        if not doubt and _is_following(status):
            return
        doubt = doubt or describe_progress(status)
        if time.monotonic() > give_up:
            raise Refused(f"{doubt}. Nothing was changed: try again later")
        if time.monotonic() >= next_line:
            output.line(f"waiting for the source: {doubt}")
            next_line = time.monotonic() + 2 * LOOK_EVERY_S
        time.sleep(0.1)


def explain_addresses(source: str, members: Sequence[Mapping[str, Any]]) -> None:
    """Print what to change in the clients of a cluster without shards. `members` are from RAFT MEMBERS."""
    addresses = ", ".join(f"{each['host']}:{each['port']}" for each in members)
    output.line(f"clients: replace {source} by {addresses}")
    output.line("         docs/clients.md says how clients find the leader")


class _FollowingShard:
    """Shard that follows a primary, with a connection to that primary. The constructor raises Refused."""

    def __init__(
        self, target: TargetShard, primary: SourceNode, source: Client, tag: int, *, force: bool
    ) -> None:
        self.target = target
        self._primary = primary
        self._source = source
        self.source_address = _running(target)["migration_source"]
        """Address of the primary as the shard knows it. This tool may reach the primary under another one."""
        self.received_offset()
        self.fence = SourceFence(source, primary.access, tag)
        self.fence.check(force=force)

    def source_offset(self) -> int:
        """Return the end of the primary's replication stream, in bytes."""
        return offset_of(self._source)[1]

    def received_offset(self) -> int:
        """Return the replication offset that the shard has reached in this primary's stream.

        Raises Refused if the shard has not copied all keys yet, or has a different replication id than the
        primary. Offsets under different ids cannot be compared, so the switch could otherwise lose writes.
        """
        replication = info(self._source.call("INFO", "replication"))
        status = _running(self.target)
        replid = status.get("migration_replid")
        if self.target.name and status["migration_source"] != self._primary.address:
            raise _failed_over(self.target, self._primary)
        if status["migration_state"] == "following" and replid == replication.get("master_replid"):
            return int(status["migration_offset"])
        if replid == replication.get("master_replid2"):
            # The server was promoted, and may have been behind the cluster. The same offsets then stand for
            # other writes in the two streams. Only PSYNC tells, and the cluster then takes the new id.
            raise _failed_over(self.target, self._primary)
        if status["migration_state"] == "following" and not self.target.name:
            raise Refused(
                "the cluster replicates from another server than this source, so the writes were not switched"
            )
        raise Refused(
            f"{self.target.subject} does not have all keys of {self._primary.address} yet: wait until the "
            "keys are copied, and repeat --finish"
        )


def _switch(
    followers: Sequence[_FollowingShard],
    pairs: Sequence[tuple[TargetShard, SourceNode]],
    replicas: Sequence[Access],
    sentinels: SentinelSet | None,
    tag: int,
    *,
    force: bool,
) -> tuple[float, list[str]]:
    """Pause and fence the source, let the shards catch up, and then make the shards accept writes.

    Returns the number of seconds for which neither side accepted writes, and a warning for each Redis replica
    that could not be fenced.
    """
    _wait_until_near(followers)
    with source_replicas.fenced(replicas, tag, force=force) as warnings:
        fences = [each.fence for each in followers]
        attempts = [switch_log.prepare(each.target.leader) for each in followers]
        began = time.monotonic()
        with raised(fences, lambda: _wait_until_equal(followers)):
            _wait_until_equal(followers)
            _check_unchanged(pairs)  # no key can move now, because that is a write
            # A replica without a fence may have been promoted meanwhile, and have writes of its own.
            if warnings and sentinels and (doubt := sentinels.doubt(followers[0].source_address)):
                raise Refused(f"{doubt}. Try again later")
    switch_log.commit(attempts, fences, replicas)
    return time.monotonic() - began, warnings


def _wait_until_near(followers: Sequence[_FollowingShard]) -> None:
    """Wait until little of each stream is missing, so that the pause is short. Raises Refused."""
    give_up = time.monotonic() + CATCH_UP_S
    for each in followers:
        while each.source_offset() - each.received_offset() > NEAR_BYTES:
            if time.monotonic() > give_up:
                raise Refused(f"{each.target.subject} is too far behind the source. Try again later")
            time.sleep(0.1)


def _wait_until_equal(followers: Sequence[_FollowingShard]) -> None:
    """Wait until each shard has all that its primary had accepted before the pause. Raises Refused."""
    give_up = time.monotonic() + CATCH_UP_S
    for each in followers:
        wanted = each.source_offset()  # only once: with --force, the stream of a replica goes on
        while each.received_offset() < wanted:
            if time.monotonic() > give_up:
                raise Refused(
                    f"{each.target.subject} did not catch up within {CATCH_UP_S:.0f} s. Try again later"
                )
            time.sleep(0.002)


# -- release


@contextlib.contextmanager
def without_switch(
    cluster: ClusterClient, owner: str, sources: Sequence[Client], *, force: bool
) -> Iterator[None]:
    """Context manager for `--release-source`, inside which the Redis `sources` may safely accept writes.

    It ensures that the switch has not happened, and locks the cluster's nodes in the name of `owner`, so that
    no other process can perform it. Raises Refused if the switch has already happened, if the cluster does
    not answer, or if another cluster may have fenced the sources. With `force`, the block runs in those three
    cases too, and the cluster's record of a completed switch is deleted.
    """
    with contextlib.ExitStack() as stack:
        try:
            found = stack.enter_context(_targets(cluster))
            stack.enter_context(locked_nodes(found[0].leader, owner))
            attempts = [switch_log.settle(each.leader) for each in found]
        except MigrationLocked:
            raise
        except switch_log.ERRORS as error:
            doubt = (
                "cannot find out from the cluster whether the writes were already switched over to it "
                f"({error})"
            )
            if not force:
                raise Refused(
                    f"{doubt}. Name an IronKV node with --host and --port. If the cluster is lost, stop the "
                    "proxies that have --relay-to, and add --force"
                ) from error
            output.line(f"{doubt}: keep all clients and proxies away from the cluster")
        else:
            switch_log.revoke(attempts, force=force)
            if not force:  # the log of a rehearsal says nothing about the switch of production
                tag = tag_of(found[0].leader)
                for source in sources:
                    check_tag(source, tag)
        yield


# -- abort


def abort(cluster: ClusterClient, source_of: Callable[[Fields], MigrationSource]) -> None:
    """Delete what has arrived at all shards, and stop following. Raises Refused, OSError, ErrorReply."""
    with _targets(cluster) as found, contextlib.ExitStack() as stack:
        # A switch that is under way would otherwise go on, and hand the clients a cluster without their keys.
        owner = secrets.token_hex(8)
        stack.enter_context(locked_nodes(found[0].leader, owner))
        if _has_switched(found):
            raise Refused(
                "there is no migration to abort: the switch has happened, and this cluster accepts the "
                "writes now"
            )
        sources = _lock_reachable(_sources(found), source_of, owner, stack)
        fenced = any(has_fence for _, has_fence in sources)
        following = [each for each in found if each.status()["migration_state"] != "none"]
        if following:
            _discard(found, following)
        elif len(found) == 1 and cluster.call("EXISTS", SCAN_MARK):  # --mode scan was interrupted
            cluster.call("FUNCTION", "FLUSH")  # the scan has begun without libraries
            cluster.call("FLUSHALL")
        else:
            raise Refused("there is no migration to abort")
        if sources and not fenced:  # a switch that was killed may have fenced only the replicas
            members = maps(cluster.call("RAFT", "MEMBERS"))
            with contextlib.suppress(*switch_log.ERRORS):
                source_replicas.unfence(source_replicas.replicas_of([each for each, _ in sources], members))
    empty = "all shards are empty" if len(found) > 1 else "the cluster is empty"
    output.line(f"the migration is aborted, and {empty}. The source was not changed")
    if fenced:
        output.line("the source still refuses writes because of an earlier --finish: see --release-source")


def _sources(found: Sequence[TargetShard]) -> list[Fields]:
    """Return the status of each shard that has a source. That of `--mode scan` has only the address."""
    statuses = [status for each in found if (status := each.status())["migration_state"] != "none"]
    if statuses or len(found) > 1:
        return statuses
    (mark,) = found[0].leader.pipeline([["GET", SCAN_MARK]])
    return [{"migration_source": mark.decode(errors="replace")}] if isinstance(mark, bytes) else []


def _lock_reachable(
    statuses: Sequence[Fields],
    source_of: Callable[[Fields], MigrationSource],
    owner: str,
    stack: contextlib.ExitStack,
) -> list[tuple[MigrationSource, bool]]:
    """Lock the reachable sources against other `ironkv migrate` processes, for `--abort`.

    `statuses` has each shard's `INFO migration`, and `source_of` finds the shard's source in it. The locks
    are held in the name of `owner` until `stack` is closed. Returns a pair (source, whether it is fenced) for
    each locked source. Unreachable sources are left out, because an abort must also work if Redis is gone or
    its password is unknown. Raises MigrationLocked.
    """
    sources = []
    for status in statuses:
        try:
            source = source_of(status)
            client = stack.enter_context(source.server.connect(timeout=source_replicas.REACH_S))
            lock(client, owner)
            sources.append((source, is_fenced(client)))
        except MigrationLocked:
            raise
        except OSError, InvalidReply, ValueError:
            continue
    return sources


def _discard(found: Sequence[TargetShard], following: Sequence[TargetShard]) -> None:
    for each in found:
        if each not in following and each.leader.call("DBSIZE"):
            raise Refused(
                f"{each.name} has keys and accepts writes, so a switch may have been interrupted: repeat "
                "--finish. To abandon the migration instead, save the shard's writes with `ironkv backup`, "
                "and send FLUSHALL"
            )
    for each in following:
        each.leader.call("IRONKV", "FOLLOW", "NO", "ONE", "DISCARD")
