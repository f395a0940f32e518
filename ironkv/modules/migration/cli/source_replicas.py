"""Keeps the replicas of a Redis server from accepting writes after a migration has switched to IronKV.

A Redis failover could promote any replica, which would then accept writes that IronKV never gets. So the
replicas are *fenced* like their primary, with a huge `min-replicas-to-write` (`source_fence`). That setting
has no effect on a replica until it is promoted. The replicas are fenced before the primary, so that even a
failover in the middle of the switch leads to a server that rejects writes.
"""

import contextlib
import re
import socket
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Client, ErrorReply, InvalidReply, info
from ironkv.cli import output
from ironkv.cli.failure import Refused
from ironkv.modules.migration.cli import redis_cluster
from ironkv.modules.migration.cli.sentinel_source import MigrationSource
from ironkv.modules.migration.cli.source_fence import SourceFence, is_fenced, release
from ironkv.modules.migration.state.migration import format_address

REACH_S: Final = 3.0
"""Seconds after which a replica that does not answer counts as unreachable."""
_ERRORS: Final = (OSError, ErrorReply, InvalidReply)


def replicas_of(
    sources: Sequence[MigrationSource], members: Sequence[Mapping[str, Any]] = ()
) -> list[Access]:
    """Return all Redis replicas of the servers being migrated, including replicas of replicas.

    `sources` has more than one item only for a Redis Cluster. IronKV's own nodes also appear as replicas
    during a migration, and are left out. `members`, from RAFT MEMBERS, identifies them even if they are down.
    Raises OSError.
    """
    nodes = redis_cluster.nodes([each.server for each in sources])
    if len(nodes) > 1:
        return [node.access for node in nodes if "slave" in node.flags]
    primary, sentinels, _ = sources[0]
    waiting = _listed_by(primary)
    if sentinels is not None:
        waiting += sentinels.replicas()
    seen = {(primary.host, primary.port), *_addresses_of(members)}
    replicas = []
    while waiting:
        address = waiting.pop(0)
        if address in seen:
            continue
        seen.add(address)
        replica = primary.for_node(*address)
        if not _is_ironkv(replica):
            replicas.append(replica)
            waiting += _listed_by(replica)
    return replicas


def _listed_by(server: Access) -> list[tuple[str, int]]:
    """Return the replicas that are connected to a server; none if it does not answer."""
    try:
        with server.connect(timeout=REACH_S) as client:
            fields = info(client.call("INFO", "replication"))
    except _ERRORS:
        return []
    found = (re.match(r"ip=(.+),port=(\d+),", value) for value in fields.values())
    # A program that only reads the stream, such as `redis-cli --rdb`, has the port 0.
    return [(match[1], int(match[2])) for match in found if match and int(match[2])]


def _addresses_of(members: Sequence[Mapping[str, Any]]) -> Iterator[tuple[str, int]]:
    """Yield the addresses under which a source may list the nodes, so that a dead one is known, too."""
    for member in members:
        with contextlib.suppress(OSError):
            for *_, address in socket.getaddrinfo(member["host"], None):
                yield str(address[0]), int(member["port"])


def _is_ironkv(server: Access) -> bool:
    """Return whether a server answers as a node does. The question needs no password."""
    for context in {server.context, None}:  # the node may have no TLS, although the source has
        with contextlib.suppress(*_ERRORS), Client(server.host, server.port, REACH_S, context) as client:
            return isinstance(client.call("IRONKV", "LEADER"), list)
    return False


@contextlib.contextmanager
def fenced(replicas: Sequence[Access], tag: int, *, force: bool) -> Iterator[list[str]]:
    """Context manager that fences the replicas, and removes the fences again if the block fails.

    It yields a warning for each replica that could still accept writes, for example because it is
    unreachable. Raises Refused if a replica has already been promoted, unless `force` is set.
    """
    changed: list[Access] = []
    warnings: list[str] = []
    try:
        for replica in replicas:
            address = format_address(replica.host, replica.port)
            try:
                with replica.connect(timeout=REACH_S) as client:
                    fence = SourceFence(client, tag=tag)
                    if fence.may_limit:
                        if not fence.is_inherited:
                            changed.append(replica)
                        fence.refuse()
                    # Asked afterwards, because it could be promoted between the question and the fence.
                    role = info(client.call("INFO", "replication")).get("role")
            except _ERRORS as error:
                why = str(getattr(error, "strerror", None) or error).removeprefix(f"{address}: ")
                warnings.append(f"the replica {address} could not be reached ({why})")
                continue
            if role == "master" and not force:
                raise Refused(
                    f"the replica {address} has become a primary, so the source is failing over. Try again "
                    "later"
                )
            if not fence.may_refuse:
                warnings.append(f"the replica {address} cannot be made to refuse all writes")
            elif not fence.is_durable:
                warnings.append(f"the replica {address} refuses writes only until it restarts")
        yield warnings
    except BaseException:
        unfence(changed)
        raise


def unfence(replicas: Sequence[Access]) -> None:
    """Let the replicas accept writes once they are promoted. Print those that cannot be reached."""
    failed: list[str] = []
    for replica in replicas:
        try:
            with replica.connect(timeout=REACH_S) as client:
                if is_fenced(client):
                    release(client)
        except _ERRORS:
            failed.append(format_address(replica.host, replica.port))
    for address in failed:  # afterwards, because printing fails once the terminal is gone
        output.line(
            f"the source's replica {address} could not be released, and may refuse writes after a failover: "
            "see --release-source"
        )


def explain(replicas: Sequence[Access], warnings: Sequence[str]) -> None:
    """Print what `fenced` has achieved. `warnings` are the lines that it has provided."""
    if count := len(replicas) - len(warnings):
        output.line(f"source:  {output.counted(count, 'replica')} will refuse writes after a failover")
    for warning in warnings:
        output.line(f"source:  {warning}: stop it permanently, or it could be promoted and accept writes")
