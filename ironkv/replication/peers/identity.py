"""Identity: who this node is in a handshake, and what the peers have shown of themselves.

Late Raft messages are harmless, with one exception: a message that a node sent before it lost its disk, and
that arrives after the node has restarted empty. The node no longer knows what it promised in that message. So
each data directory has a random id, its *incarnation*, which is part of the hello. Once a peer shows a new
incarnation, its older connections are ignored.
"""

import logging
import re
from typing import Final

from ironkv.replication.peers import wire
from ironkv.replication.peers.secret import (
    SECRET_MIN,
    nonce,
)
from ironkv.state.tables.feature_level import OLDEST_PEER
from ironkv.system import clock
from ironkv.system.user_input import as_utf8

log = logging.getLogger(__name__)

NAMES_MAX: Final = 1_000
"""Maximum number of different nodes that may ever connect."""
STALE_INCARNATION_S: Final = 10.0
"""Seconds for which a peer's old incarnation is rejected after the peer has shown a new one.

This is long enough to reject any connection of the dead process that is still waiting to be read. The ban
expires in case this node met the two incarnations in the wrong order. However, the ban does not expire while
this node is connected to the new incarnation. Otherwise a replaced machine that boots again would keep
displacing its replacement.
"""
REJECTIONS_MAX: Final = 1_000
REJECTIONS_S: Final = 3_600.0
"""The log gets at most `REJECTIONS_MAX` lines about rejected peers in this many seconds."""


class Identity:
    """The names and secrets that a handshake presents and checks, and the results of past handshakes."""

    def __init__(
        self,
        cluster: str,
        node_id: str,
        *,
        incarnation: int = 0,
        secret: bytes = b"",
        previous_secret: bytes = b"",
        allow_insecure: bool = False,
        feature_level: int = OLDEST_PEER,
        build: int = 0,
    ) -> None:
        self.cluster = cluster
        self.node_id = node_id
        self.incarnation = incarnation
        self.saved_secret = secret.strip()
        """The secret as its file has it, with any byte order mark.

        Version 1.0.0rc2 derives its fingerprints from this form and compares them with this node's. When a
        node of that version joins during a rotation, this is also the only form of the secret that it proves.
        """
        text = as_utf8(secret).strip()
        self.secret = text if len(text) >= SECRET_MIN else self.saved_secret
        self.previous_secret = previous_secret
        self.allow_insecure = allow_insecure
        """Whether to accept peers with no secret or a wrong one, so that a running cluster can adopt one."""
        self.feature_level = feature_level
        """Highest version of the log's formats and commands that this node supports."""
        self.build = build
        """Checksum of this node's version, which also differs between versions with one feature level."""
        self.hosts: dict[str, str] = {}
        """Last known host of each node, this one included. A certificate may name it instead of the id."""
        self.proved: dict[str, bytes] = {}
        """Newest secret that each peer shares with this node, according to its last handshake."""
        self.feature_levels: dict[str, int] = {}
        """Highest feature level that each peer supports, according to its last hello."""
        self.builds: dict[str, int] = {}
        """Each peer's `build`, according to its last hello."""
        self._incarnations: dict[str, int] = {}
        self._stale_incarnations: dict[tuple[str, int], float] = {}
        self._logged_rejections: set[str] = set()
        self._forget_rejections_at = 0.0

    @property
    def secrets(self) -> list[bytes]:
        """Secrets that this node accepts, the current one first."""
        known = (self.secret, self.previous_secret, self.saved_secret)
        return [each for each in dict.fromkeys(known) if each] if self.secret else []

    def secrets_to_prove(self) -> list[bytes]:
        """Return the secrets to prove to another node. A proof has room for two."""
        return self.secrets[:2]

    def own_hello(self) -> wire.Hello:
        """Return a hello for one new connection."""
        return wire.Hello(
            wire.VERSION,
            self.cluster,
            self.node_id,
            self.incarnation,
            nonce(self.secret),
            self.feature_level,
            self.build,
        )

    def runs_other_version(self, peer: str) -> bool:
        """Return whether the last hello of a peer has shown another version than this node's."""
        return (
            self.feature_levels.get(peer, self.feature_level) != self.feature_level
            or self.builds.get(peer, self.build) != self.build
        )

    def refuse(self, label: str, why: str) -> None:
        """Log a rejected peer, once an hour per reason, because a misconfigured one calls twice a second."""
        now = clock.boot_s()
        if now >= self._forget_rejections_at:
            self._forget_rejections_at = now + REJECTIONS_S
            self._logged_rejections.clear()
        why = why[:200]
        # A stranger chooses the numbers in a reason, such as the size of a message. They make no new reason.
        rejection = label + re.sub(r" -?\d+", "", f" {why}")
        if rejection not in self._logged_rejections and len(self._logged_rejections) < REJECTIONS_MAX:
            self._logged_rejections.add(rejection)
            log.warning("peer %s rejected: %s", label, why)

    def has_met(self, peer: str, incarnation: int) -> bool:
        """Return whether this is the incarnation that the peer has last shown."""
        return self._incarnations.get(peer) == incarnation

    @property
    def is_full(self) -> bool:
        """Whether so many different nodes have connected that no further one is remembered."""
        return len(self._incarnations) >= NAMES_MAX

    def record_incarnation(self, peer: str, incarnation: int, *, is_connected: bool) -> bool:
        """Remember a peer's new incarnation, and return whether it replaces an earlier one.

        Raises WireError if a newer incarnation of the peer is known.
        """
        known = self._incarnations.get(peer)
        if known is not None:
            now = clock.boot_s()
            stale_until = self._stale_incarnations.get((peer, incarnation))
            if stale_until is not None and (now < stale_until or is_connected):
                raise wire.WireError("it uses an old data directory, which a newer one has replaced")
            log.warning(
                "%s has connected with a new data directory. That is expected if its disk was replaced or "
                "emptied",
                peer,
            )
            self._stale_incarnations[peer, known] = now + STALE_INCARNATION_S
        self._incarnations[peer] = incarnation
        return known is not None
