"""Checks and messages of `ironkv migrate` about proxies that pass requests to Redis (`--relay-to`)."""

from __future__ import annotations

from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import info
from ironkv.cli.failure import Refused


def count(cluster: ClusterClient, field: str = "migration_relays") -> int:
    """Return the number of relaying proxies that the leader has heard in the last seconds."""
    return int(info(cluster.call("INFO", "migration")).get(field, 0))


def refuse(cluster: ClusterClient, what: str) -> None:
    """Raise Refused if a proxy relays, because that does not work with `what`."""
    if count(cluster):
        raise Refused(f"a proxy runs with --relay-to, which does not work with {what}: stop that proxy first")


def refuse_for_redis_cluster(cluster: ClusterClient, source: Access) -> None:
    """Raise Refused if a proxy relays, and the source is a Redis Cluster."""
    with source.connect() as client:
        if info(client.call("INFO")).get("cluster_enabled") == "1":
            refuse(cluster, "a Redis Cluster")


def mismatch(cluster: ClusterClient) -> str:
    """Return a warning if a proxy would refuse its clients after the switch; else nothing."""
    if not count(cluster, "migration_relays_to_other_sources"):
        return ""
    return (
        "a proxy relays to another source than the one that is being migrated. That proxy has logged a "
        "warning. Restart it with --replace, and give --relay-to the same addresses as this command"
    )
