"""Peer certificates: checks that a node's certificate matches its id."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from ironkv.replication.peers import wire
from ironkv.system import tls


def check_certificate(
    certificate: Any, name: str, hosts: Iterable[tuple[str, str]], *, proves_secret: bool = False
) -> None:
    """Raise WireError unless the certificate is for the node's id or for its host.

    `hosts` has (id, host) of the known nodes. Nodes of different shards may have the same id.

    A node that is not known yet, such as a new member, is accepted in two cases. Its certificate may be a
    wildcard for the hosts of known nodes; that gives it no new right, because it could already pass for one
    of those. Or its certificate may be for its id. That alone proves nothing, because any client with a
    certificate could choose its own name as an id. So the node must then also prove the secret, or its
    certificate must name a known host.
    """
    certificate = certificate or {}
    nodes = list(hosts)
    shown = ", ".join(sorted(tls.names(certificate))) or "no name"
    if own_hosts := sorted({host for node, host in nodes if node == name}):
        if not tls.is_for(certificate, name, *own_hosts):
            raise wire.WireError(
                f"its certificate is for {shown}, not for {name} or {' or '.join(own_hosts)}"
            )
    elif tls.is_for(certificate, name):
        if not (proves_secret or tls.is_for(certificate, *(host for _, host in nodes))):
            raise wire.WireError(
                f"its certificate is for {shown}, but this node does not know {name} yet. To accept new "
                "nodes, set cluster.secret on all nodes, and turn off cluster.allow_insecure"
            )
    elif not tls.is_for(certificate, *(f"*.{host.partition('.')[2]}" for _, host in nodes)):
        raise wire.WireError(
            f"its certificate is for {shown}, not for {name} or its host, which this node does not know yet"
        )
