"""Cluster secret: two nodes prove to each other that they know it, without sending it.

    dialler → acceptor   hello, with a random number that was never used before
    acceptor → dialler   hello, with a random number of its own
    dialler → acceptor   proof: an HMAC of both hellos, keyed with the secret
    acceptor → dialler   proof in the other role

Both proofs cover both numbers, so a proof cannot be replayed. They also cover the roles, so a proof cannot be
sent back to its author. All later frames are neither encrypted nor signed. Use TLS on a network that others
can write to.
"""

from __future__ import annotations

import hmac
import secrets
from typing import Final, TypedDict

from ironkv.message_pack import pack
from ironkv.peers.wire import Hello, WireError

NONCE_SIZE: Final = 16
SECRET_MIN: Final = 16
"""Minimum bytes of a secret. An eavesdropper on a handshake can try out secrets offline."""


class Sides(TypedDict):
    """Both hellos, and which side a proof is for."""

    dialled: bool
    dialler: Hello
    acceptor: Hello


def nonce(secret: bytes) -> bytes:
    """Return a random number for a hello.

    It is empty without a secret, which tells this to the other side.
    """
    return secrets.token_bytes(NONCE_SIZE) if secret else b""


def proof(secret: bytes, *, dialled: bool, dialler: Hello, acceptor: Hello) -> bytes:
    """Return the proof of the side that dialled, or of the other one."""
    message = pack((b"ironkv peer", dialled, tuple(dialler), tuple(acceptor)))
    return hmac.digest(secret, message, "sha256")


def check_nonce(secret: bytes, mine: Hello, theirs: Hello) -> None:
    """Raise WireError if only one side has a secret, or if the other side's random number is not valid."""
    if secret and not theirs.nonce:
        raise WireError("it has no cluster.secret, this node has one")
    if theirs.nonce and not secret:
        raise WireError("it has a cluster.secret, this node has none")
    if secret and (len(theirs.nonce) != NONCE_SIZE or theirs.nonce == mine.nonce):
        raise WireError("its hello has an invalid or a copied nonce")


def check_proof(secret: bytes, given: bytes, *, dialled: bool, dialler: Hello, acceptor: Hello) -> None:
    """Raise WireError if the proof was made with another secret."""
    if not hmac.compare_digest(given, proof(secret, dialled=dialled, dialler=dialler, acceptor=acceptor)):
        raise WireError("its cluster.secret differs from that of this node")
