"""Checks and messages of `ironkv migrate` about proxies that pass requests to Redis (`--relay-to`).

The leader knows these proxies only by their IRONKV RELAY, which needs no login, so a stranger can pose as
one. Each message therefore names the senders' addresses, and the operator can skip these checks alone.
"""

from typing import Final

from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import info
from ironkv.cli.failure import Refused

IGNORE: Final = "--ignore-relays"


def count(cluster: ClusterClient) -> int:
    """Return the number of relaying proxies that the leader has heard in the last seconds."""
    return int(info(cluster.call("INFO", "migration")).get("migration_relays", 0))


def _senders(cluster: ClusterClient, field: str) -> str:
    """Return the IP addresses of the proxies that an INFO field counts; empty if it counts none."""
    fields = info(cluster.call("INFO", "migration"))
    if not int(fields.get(field, 0)):
        return ""
    return fields[f"{field}_from"].replace(" ", ", ")


def _doubt(senders: str) -> str:
    return f"Anybody can pose as such a proxy: if you run none at {senders}, add {IGNORE}"


def refuse(cluster: ClusterClient, what: str) -> None:
    """Raise Refused if a proxy relays, because that does not work with `what`."""
    if senders := _senders(cluster, "migration_relays"):
        raise Refused(
            f"a proxy runs with --relay-to, which does not work with {what}: stop that proxy first. "
            f"{_doubt(senders)}"
        )


def refuse_for_redis_cluster(cluster: ClusterClient, source: Access) -> None:
    """Raise Refused if a proxy relays, and the source is a Redis Cluster."""
    with source.connect() as client:
        if info(client.call("INFO")).get("cluster_enabled") == "1":
            refuse(cluster, "a Redis Cluster")


def mismatch(cluster: ClusterClient) -> str:
    """Return a warning if a proxy would refuse its clients after the switch; else nothing."""
    senders = _senders(cluster, "migration_relays_to_other_sources")
    if not senders:
        return ""
    return (
        "a proxy relays to another source than the one that is being migrated. That proxy has logged a "
        "warning. Restart it with --replace, and give --relay-to the same addresses as this command. "
        f"{_doubt(senders)}"
    )
