"""Cluster secret: two nodes prove to each other that they know the shared secret, without sending it.

The *dialler* is the node that opens the connection, and the *acceptor* is the other one:

    dialler → acceptor   hello, with a fresh random nonce
    acceptor → dialler   hello, with a nonce of its own
    dialler → acceptor   proof: an HMAC of both hellos and the sender's role, keyed with the secret
    acceptor → dialler   proof for the other role

A proof covers both nonces, so it cannot be replayed. It covers the role, so it cannot be reflected back to
its author. While the secret is being rotated, a node has two secrets. It sends a proof for each, and one
match is enough.

Later messages are neither encrypted nor signed, so use TLS on an untrusted network. With TLS, the proofs also
cover the TLS session (channel binding). Otherwise an attacker with an accepted certificate could relay the
handshake between two nodes through two TLS sessions, and then use the connections without knowing the secret.
"""

import hmac
import secrets
import ssl
from collections.abc import Sequence
from typing import Final, TypedDict

from ironkv.message_pack import pack
from ironkv.replication.peers.wire import Hello, WireError

NONCE_SIZE: Final = 16
SECRET_MIN: Final = 16
"""Minimum bytes of a secret. An eavesdropper on a handshake can try out secrets offline."""
PROOF_SIZE: Final = 32
PROVED_FIELDS: Final = 6
"""Fields of a hello that a proof covers. A peer of an earlier version does not know the later ones."""


class Sides(TypedDict):
    """Both hellos, the TLS session, and which side a proof is for."""

    dialled: bool
    dialler: Hello
    acceptor: Hello
    binding: bytes


def nonce(secret: bytes) -> bytes:
    """Return a fresh nonce for a hello. Without a secret, return an empty one, which tells the peer so."""
    return secrets.token_bytes(NONCE_SIZE) if secret else b""


def channel_binding(session: ssl.SSLObject | ssl.SSLSocket | None) -> bytes:
    """Return bytes that identify this TLS session, and that are the same at both of its ends.

    The result is empty without TLS. Raises WireError if the session offers no channel binding.

    The bytes are the handshake's Finished message (`tls-unique`), a MAC over the whole handshake with both
    certificates. RFC 9266 prefers a keying material exporter for TLS 1.3, but Python's `ssl` has none. The
    known attack on `tls-unique` needs both nodes to resume a session, and a dialling node never does that.
    """
    if session is None:
        return b""
    binding = session.get_channel_binding("tls-unique")
    if not binding:
        raise WireError("the TLS session has no channel binding")
    return binding


def proof(
    known: Sequence[bytes], *, dialled: bool, dialler: Hello, acceptor: Hello, binding: bytes = b""
) -> bytes:
    """Return the proof of the side that dialled, or of the other one. `known` begins with the new secret."""
    return b"".join(_digest(secret, dialled, dialler, acceptor, binding) for secret in known)


def _digest(secret: bytes, dialled: bool, dialler: Hello, acceptor: Hello, binding: bytes) -> bytes:
    message = pack((b"ironkv peer", dialled, dialler[:PROVED_FIELDS], acceptor[:PROVED_FIELDS]))
    return hmac.digest(secret, message + binding, "sha256")


def check_nonce(secret: bytes, mine: Hello, theirs: Hello) -> None:
    """Raise WireError if only one side has a secret, or if the other side's random number is not valid."""
    if secret and not theirs.nonce:
        raise WireError("it has no cluster.secret, this node has one")
    if theirs.nonce and not secret:
        raise WireError("it has a cluster.secret, this node has none")
    if secret and (len(theirs.nonce) != NONCE_SIZE or theirs.nonce == mine.nonce):
        raise WireError("its handshake has an invalid or replayed nonce")


def check_proof(
    known: Sequence[bytes],
    given: bytes,
    *,
    dialled: bool,
    dialler: Hello,
    acceptor: Hello,
    binding: bytes = b"",
) -> bytes:
    """Return the first secret of `known` that the other side has proved. Raises WireError without one."""
    for secret in known:
        expected = _digest(secret, dialled, dialler, acceptor, binding)
        if _contains(given, expected):
            return secret
    if binding:
        raise WireError(
            "its cluster.secret differs from that of this node, or a proxy in between terminates TLS"
        )
    raise WireError("its cluster.secret differs from that of this node")


def join_proof(known: Sequence[bytes], challenge: bytes, request: Sequence[bytes]) -> bytes:
    """Return the proof with which a new node asks to join (`features.cluster.joining`).

    The proof has one HMAC for each secret in `known`. It covers `challenge`, a random number that the cluster
    has sent, and `request`, the other arguments of RAFT JOIN. The signed text begins with the label "ironkv
    join", so a proof for joining is never valid in a handshake, or the other way round.
    """
    message = pack((b"ironkv join", challenge, tuple(request)))
    return b"".join(hmac.digest(secret, message, "sha256") for secret in known)


def is_join_proof(known: Sequence[bytes], given: bytes, challenge: bytes, request: Sequence[bytes]) -> bool:
    """Return whether `given` was made by `join_proof` for this request, with one of the `known` secrets."""
    return any(_contains(given, join_proof([secret], challenge, request)) for secret in known)


def _contains(given: bytes, expected: bytes) -> bool:
    """Return whether a proof, which has one digest for each of at most two secrets, has the expected one."""
    return any(hmac.compare_digest(each, expected) for each in (given[:PROOF_SIZE], given[PROOF_SIZE:]))
