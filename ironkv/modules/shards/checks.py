"""Health checks across shards: their leaders, the slot map, slot moves, and the balance of the load."""

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from ironkv.admin.diagnosis.findings import Finding, advice, fine, trouble, warning
from ironkv.admin.diagnosis.health_checks import AllShards, HealthChecks
from ironkv.admin.diagnosis.node_status import NodeStatus, by_value, fields, leader_of
from ironkv.system.units import duration, size

if TYPE_CHECKING:
    pass

FROZEN_S: Final = 3
"""Seconds of a hand-over after which its requests are refused."""
MAP_LAG_S: Final = 5
"""Seconds within which every shard should have recorded a new map."""
UNEVEN_SLOTS: Final = 0.2
"""Share by which the slots of a shard may differ from the mean."""
UNEVEN_MEMORY: Final = 2
UNEVEN_BYTES: Final = 256 << 20
"""Factor and bytes by which the memory of two shards must differ for a warning."""


def judge(cluster: AllShards) -> Iterator[Finding]:
    """Run all checks across the shards."""
    for check in (_stopped, _leaders, _unasked, _map, _strays, _moves):
        yield from check(cluster)
    for check in (_mode, _versions, _slots, _memory, _machines, _archives):
        yield from check(cluster)


def _unasked(cluster: AllShards) -> Iterator[Finding]:
    """Report what the heartbeats say about shards whose nodes could not be asked, as during an upgrade."""
    for shard in cluster.status.shards:
        if shard.up and not cluster.nodes.get(shard.name):
            for member in shard.members:
                if not member.online:
                    finding = trouble(
                        "nodes",
                        f"{member.id} is down, according to the leader of its shard. Check that the node is "
                        "running, and read its log",
                    )
                    yield finding._replace(node=member.id, shard=shard.name)


def _stopped(cluster: AllShards) -> Iterator[Finding]:
    for name, nodes in cluster.nodes.items():
        if stopped := [node for node in nodes if node.info.get("shard_stopped")]:
            yield trouble(
                "history",
                f"{name} has stopped serving at {', '.join(node.id for node in stopped)}: "
                f"{stopped[0].info['shard_stopped']}. "
                "See ironkv/modules/shards/README.md#a-shard-has-stopped",
            )


def _leaders(cluster: AllShards) -> Iterator[Finding]:
    status = cluster.status
    leaders = cluster.leaders
    if status.shard in leaders and leaders[status.shard].info.get("shard_stopped"):
        return  # it no longer listens to the others
    down = [shard for shard in status.shards if not shard.up]
    remedy = "Check that the shards have the same cluster secret, and reach each other's cluster ports"
    for shard in down:
        if shard.name in leaders:
            leader = leaders[shard.name]
            # Otherwise `_map` or `_stopped` gives the reason.
            if leader.number("shard_map_version") >= 0 and not leader.info.get("shard_stopped"):
                yield trouble(
                    "shards",
                    f"{shard.name} has a leader, but its heartbeats do not reach {status.shard}. {remedy}",
                )
            continue
        more = ""
        if shard is status.shards[0]:
            more = ". Slot moves and changes to users or functions are blocked, too"
        yield trouble(
            "shards", f"{shard.name} has no leader, so its {shard.slot_count:,} slots are not served{more}"
        )
    for name, leader in leaders.items():
        unheard = leader.number("shard_count_down") - len(down)
        if unheard > 0 and not leader.info.get("shard_stopped"):
            yield warning(
                "shards", f"{name} gets no heartbeats from {unheard} of the running shards. {remedy}"
            )
    if not down and len(leaders) == len(status.shards):
        yield fine("shards", f"each of the {len(leaders)} shards has a leader")


def _map(cluster: AllShards) -> Iterator[Finding]:
    versions = {name: leader.number("shard_map_version") for name, leader in cluster.leaders.items()}
    newest = max(versions.values(), default=0)
    informed = [each for name, each in cluster.leaders.items() if versions[name] == newest]
    age_s = max((each.number("shard_map_age_seconds") for each in informed), default=0)
    for name, version in versions.items():
        if version < 0:
            yield trouble(
                "map",
                f"{name} is in the slot map, but its nodes no longer know that they form a shard. They have "
                "probably lost all their disks: stop the nodes, and restore the shard "
                "(ironkv/modules/shards/README.md#repair-a-shard)",
            )
        elif version < newest and age_s > MAP_LAG_S and not cluster.leaders[name].info.get("shard_stopped"):
            yield warning(
                "map",
                f"{name} still has version {version} of the slot map, although version {newest} is "
                f"{duration(age_s)} old. Check that {name} can commit writes, and that the first shard can "
                f"reach the cluster ports of {name}",
            )


def _strays(cluster: AllShards) -> Iterator[Finding]:
    """Find shards that run outside the map. They keep reporting to the first shard."""
    strays: dict[str, str] = {}
    for name, nodes in cluster.nodes.items():
        for node in nodes:
            strays |= fields(node.info.get("shard_strays", ""))
            if cluster.status.named(name) is None:
                strays.setdefault(name, f"{node.host}:{node.port}")
    for name, address in sorted(strays.items()):
        yield warning(
            "map",
            f"{name} runs at {address}, but is not in the slot map. If it was removed, stop its nodes. "
            f"If it is new, run `ironkv shards add {address}`",
        )


def _moves(cluster: AllShards) -> Iterator[Finding]:
    for name, nodes in cluster.nodes.items():
        node = leader_of(nodes) or max(
            nodes, key=lambda each: each.number("shard_held_seconds"), default=None
        )
        if node is not None and (frozen_s := node.number("shard_held_seconds")) >= FROZEN_S:
            yield trouble(
                "moves",
                f"{node.number('shard_slots_held'):,} slots of {name} have been frozen for "
                f"{duration(frozen_s)} by a slot move, and requests for them wait or get TRYAGAIN. The move "
                "completes once the source, the target and the first shard all have a leader. If the target "
                "stays down, run `ironkv shards cancel`",
            )
    for move in cluster.status.moves:
        if move.obstacle:
            yield warning(
                "moves",
                f"move {move.id} from {move.source} to {move.target} waits: {move.obstacle}. The move "
                "continues automatically once the cause is fixed. To abort it, run `ironkv shards cancel`",
            )


def _mode(cluster: AllShards) -> Iterator[Finding]:
    for name, nodes in cluster.nodes.items():
        for node in nodes:
            if (mode := node.config.get("server.on_follower_write", "redirect")) != "redirect":
                yield trouble(
                    "settings",
                    f"{node.id} of {name} has server.on_follower_write = {mode}, so cluster clients cannot "
                    'use this node. Change the setting to "redirect", and restart the node',
                )


def _versions(cluster: AllShards) -> Iterator[Finding]:
    versions = {name: each.info.get("ironkv_version", "unknown") for name, each in cluster.leaders.items()}
    if len({*versions.values()}) > 1:
        shown = by_value(versions)
        yield warning("versions", f"the shards run different versions: {shown}. Upgrade the remaining shards")


def _slots(cluster: AllShards) -> Iterator[Finding]:
    shards = sorted(cluster.status.shards, key=lambda each: each.slot_count)
    least = shards[0]
    most = shards[-1]
    mean = sum(each.slot_count for each in shards) / len(shards)
    if cluster.status.moves:
        yield fine("slots", f"slot moves in progress: {len(cluster.status.moves)}")
    elif max(most.slot_count - mean, mean - least.slot_count) > UNEVEN_SLOTS * mean:
        yield advice(
            "slots",
            f"{most.name} has {most.slot_count:,} slots, and {least.name} has {least.slot_count:,}. Run "
            "`ironkv shards rebalance` to distribute the slots evenly",
        )
    else:
        yield fine(
            "slots",
            f"each shard has {' to '.join(f'{n:,}' for n in sorted({least.slot_count, most.slot_count}))}",
        )


def _memory(cluster: AllShards) -> Iterator[Finding]:
    owners = {shard.name for shard in cluster.status.shards if shard.slots}
    used = sorted(
        (each.number("used_memory"), name) for name, each in cluster.leaders.items() if name in owners
    )
    if used and not cluster.status.moves:
        (little, least), (much, most) = used[0], used[-1]
        if much > max(UNEVEN_MEMORY * little, little + UNEVEN_BYTES):
            yield warning(
                "memory",
                f"{most} uses {size(much)} of memory, and {least} only {size(little)}. Look for large keys "
                "or a hash tag that many keys share (redis-cli --memkeys), or move some slots with `ironkv "
                "shards move`",
            )


def _machines(cluster: AllShards) -> Iterator[Finding]:
    """Find a leader that could move to a machine with at least two leaders fewer."""

    def machine(node: NodeStatus) -> str:
        return node.info.get("shard_machine") or node.host

    leaders = cluster.leaders
    counts = Counter(map(machine, leaders.values()))
    for name, leader in reversed(leaders.items()):
        voters = {each["id"] for each in leader.members if each.get("vote", "voter") == "voter"}
        able = [node for node in cluster.nodes[name] if node.id in voters and node.role == "follower"]
        idle = min(able, key=lambda node: counts[machine(node)], default=None)
        if idle is not None and counts[machine(leader)] >= counts[machine(idle)] + 2:
            piled = ", ".join(shard for shard, each in leaders.items() if machine(each) == machine(leader))
            yield advice(
                "leaders",
                f"the leaders of {piled} run on one machine ({leader.host}), which does most of the "
                f"work. Give {idle.id} of {name} the highest raft.priority of its shard",
            )
            return


def _archives(cluster: AllShards) -> Iterator[Finding]:
    has_archive = {
        name: any("ironkv_archive0" in node.info for node in cluster.nodes[name])
        for name, leader in cluster.leaders.items()
        if leader.number("shard_map_version") >= 0  # nodes with empty disks have forgotten their archive
    }
    if any(has_archive.values()) and (missing := [name for name, has in has_archive.items() if not has]):
        yield trouble(
            "archive",
            f"other shards have an archive, but there is none for {', '.join(missing)}, so the cluster "
            "cannot be restored from the archive. Set archive.url on the nodes of every shard, or check that "
            "`ironkv archive` can reach all shards",
        )


CHECKS: Final = HealthChecks(across_shards=[judge])
