"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

WIRE = ("tests/replication/peers/test_wire.py",)
STRANGERS = ("tests/replication/peers/test_strangers.py",)

PLANTS = (
    Plant(
        "a dead link is forgotten without a large probe",
        "replication/peers/connections.py",
        "self.suspects.add(peer)",
        "pass",
        ("tests/replication/peers/test_dead_links.py",),
    ),
    Plant(
        "the kernel keeps sending the data of a link that was reset",
        "replication/peers/peer_link.py",
        "reset_on_close(self.transport)",
        "pass",
        ("tests/replication/peers/test_links.py",),
    ),
    Plant(
        "a frame's checksum is not compared",
        "replication/peers/wire.py",
        "    if crc32(body) != crc:\n",
        "    if False:\n",
        WIRE,
    ),
    Plant(
        "a frame's length is not limited",
        "replication/peers/wire.py",
        "            if size > self.frame_max:\n",
        "            if False:\n",
        WIRE,
    ),
    Plant(
        "entries in a frame may have gaps",
        "replication/peers/wire.py",
        "if entry.index != index or not",
        "if not",
        WIRE,
    ),
    Plant(
        "V5: a node that dials another shard checks no name in the certificate",
        "replication/peers/peer_link.py",
        "        if shards is not None and not self.dialled and proves_secret:\n",
        "        if shards is not None:\n",
        STRANGERS,
    ),
    Plant(
        "V5: a message of a shard may name any host",
        "replication/peers/peer_link.py",
        "        if host != self._checked_host and self.transport",
        "        if False and self.transport",
        STRANGERS,
    ),
    Plant(
        "V5: the proof of the secret is not bound to the TLS session",
        "replication/peers/secret.py",
        "message + binding",
        "message",
        STRANGERS,
    ),
    Plant(
        "V5: without a secret, any certificate may choose its name as an id",
        "replication/peers/certificates.py",
        "        if not (proves_secret or tls.is_for(",
        "        if not (True or tls.is_for(",
        STRANGERS,
    ),
    Plant(
        "pace: publishers wait for a slow minority without a limit",
        "replication/peers/backlog.py",
        "if self._is_delaying and self._delayed_s >= DELAY_MAX_S:",
        "if False:",
        ("tests/replication/peers/test_backlog.py",),
    ),
    Plant(
        "pace: a slow majority misses messages",
        "replication/peers/backlog.py",
        "has_backlog and majority_keeps_up and",
        "has_backlog and",
        ("tests/replication/peers/test_backlog.py",),
    ),
    Plant(
        "pace: a node that misses messages counts toward the majority",
        "replication/peers/backlog.py",
        "is_idle and not self._was_left_behind",
        "is_idle",
        ("tests/replication/peers/test_backlog.py",),
    ),
    Plant(
        "pace: a node that is busy with its subscribers misses messages",
        "replication/peers/backlog.py",
        " and not is_node_busy",
        "",
        ("tests/replication/peers/test_backlog.py",),
    ),
    Plant(
        "pace: a node that keeps freezing passes for busy",
        "replication/peers/backlog.py",
        "self._window_closed_until_s and not self._was_left_behind",
        "self._window_closed_until_s",
        ("tests/replication/peers/test_backlog.py",),
    ),
    Plant(
        "pace: a standby counts toward the majority",
        "replication/peers/links.py",
        "self.peers.keys() - self.learners",
        "self.peers.keys()",
        ("tests/replication/peers/test_publishing.py",),
    ),
    Plant(
        "pace: the allowance of a link is never renewed",
        "replication/peers/backlog.py",
        "max(self._delayed_s - refilled_s, 0.0)",
        "self._delayed_s",
        ("tests/replication/peers/test_backlog.py",),
    ),
    Plant(
        "pace, idle: a link with a full send buffer keeps up",
        "replication/peers/backlog.py",
        " + in_send_buffer(self._transport)",
        "",
        ("tests/replication/peers/test_backlog.py",),
    ),
    Plant(
        "first message: publishers do not wait for links that are connecting",
        "replication/peers/links.py",
        "learners) or self._is_connecting()",
        "learners)",
        ("tests/replication/peers/test_links.py",),
    ),
    Plant(
        "first message: publishers wait for a silent peer without a deadline",
        "replication/peers/connections.py",
        "if clock.boot_s() >= self._first_connect_until:",
        "if False:",
        ("tests/replication/peers/test_links.py",),
    ),
)
