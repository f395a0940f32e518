"""Creates and removes the shards of a local cluster, which `ironkv cluster start` runs on one machine.

The nodes of all shards keep their files in one directory, and their setting `cluster.name` says to which
shard each belongs. This file is imported only for sharded clusters, because it needs packages beyond the
standard library.
"""

import itertools
from collections.abc import Collection

from ironkv.admin.client import shard_status
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.local.cluster import NeverHappened, NodeSet, wait_for
from ironkv.cli.failure import Refused
from ironkv.cli.local import lifecycle
from ironkv.cli.local.directory import ClusterDirectory, shard_name
from ironkv.modules.shards import client as shards
from ironkv.modules.shards.cli import shard_changes, shard_plan
from ironkv.state.slot_ranges import format_slots


def form(directory: ClusterDirectory, cluster: NodeSet) -> None:
    """Join the clusters of a new directory as shards, and divide the slots evenly. Safe to repeat."""
    print("· dividing the slots", flush=True)
    ours, *others = directory.shards(cluster).values()
    with ours.follow_leader() as first:
        shard_changes.check_not_lost(first, (node.access for node in cluster.nodes))
        status = shards.found(first)
        for shard in others:
            with shard.follow_leader() as new:
                shards.join(first, new)

        def settled() -> shard_status.ShardingStatus | None:
            now = shards.current_status(first)
            return now if now is not None and now.is_settled else None

        try:
            transfers = shard_plan.even(shard_plan.owners(wait_for(settled, "the shards have joined")))
            for each in transfers:
                first.call("SHARDS", "MOVE", each.target, format_slots(each.slots))
            status = wait_for(settled, "the shards have their slots")
        except NeverHappened as error:
            raise Refused(f"{error}: see `{directory.command('logs')}`") from None
        shards.wait_until_known(status, first.access)
    directory.formed_mark.touch()


def next_name(directory: ClusterDirectory, in_map: Collection[str]) -> str:
    """Return the name for the next shard of a local cluster.

    `in_map` has the names of the current shards. If the directory has nodes of a shard that is not among
    them, for example after an interrupted `ironkv shards add`, that shard's name is reused. Otherwise a new
    name is generated.
    """
    present = [node.settings.cluster_name for node in directory.open().nodes]
    names = itertools.chain(present, map(shard_name, itertools.count(len(in_map) + 1)))
    return next(name for name in names if name not in in_map)


def started(directory: ClusterDirectory, name: str) -> ClusterClient:
    """Start the nodes of a further shard, which are created if they do not exist. Raises Refused."""
    with directory.locked():
        if name not in (node.settings.cluster_name for node in directory.open().nodes):
            directory.add_shard(name)
        cluster = directory.open()
        shard = directory.shards(cluster)[name]
        try:
            lifecycle.start(directory, cluster, shard.nodes)
        except RuntimeError as error:  # a node exited immediately
            raise Refused(str(error)) from None
    return shard.follow_leader()


def retire(directory: ClusterDirectory, name: str) -> bool:
    """Stop the nodes of a removed shard, and move their files to config/removed. False if it is not here."""
    with directory.locked():
        shard = directory.shards(directory.open()).get(name)
        if shard is None:
            return False
        lifecycle.stop(shard.nodes, lifecycle.GRACE_S)
        directory.removed.mkdir(exist_ok=True)
        for node in shard.nodes:
            node.settings.config.rename(directory.removed / node.settings.config.name)
    return True


def dissolve(directory: ClusterDirectory) -> None:
    """Mark the directory as holding an unsharded cluster, unless it still has nodes of other shards."""
    with directory.locked():
        if len(directory.shards(directory.open())) == 1:
            directory.sharded_mark.unlink(missing_ok=True)
            directory.formed_mark.unlink(missing_ok=True)
