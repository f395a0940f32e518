"""Peer certificates: checks that a node's certificate matches its id."""

from collections.abc import Iterable
from typing import Any

from ironkv.replication.peers import wire
from ironkv.system import tls


def check_certificate(
    certificate: Any, name: str, hosts: Iterable[tuple[str, str]], *, proves_secret: bool = False
) -> None:
    """Raise WireError unless a peer's TLS certificate is valid for the node id `name` that it claims.

    `certificate` comes from `getpeercert`, and `hosts` has (id, host) for each known node. An id can occur
    more than once, because nodes of different shards may share it. If `name` is known, the certificate must
    be issued for that id or for one of its hosts.

    A node that is not known yet, such as a new member, is accepted in two cases:

    - The certificate is issued for the id, and either the peer also proves the cluster secret
      (`proves_secret`), or the certificate also covers a known host. The id alone proves nothing, because any
      client with a certificate could claim that certificate's name as its id.
    - The certificate is a wildcard that covers a known host. That grants no new right, because its owner
      could already pose as that known node.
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
