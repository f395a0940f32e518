"""Copies ACL users, function libraries and encoding limits from the first shard to all other shards.

These are the *shared state*, which is changed only on the *first shard*, with which the cluster began.
Encoding limits are settings such as `hash-max-listpack-entries`. Each shard's heartbeats carry a digest of
its shared state. While that differs from the first shard's digest, the two leaders repeat this *round*:

    first → other   Compare: asks what the other shard has
    other → first   SharedDigests: a digest of its users, and a digest of each of its libraries
    first → other   SharedUpdate: the users if they differ, else about `PIECE_BYTES` of missing libraries

The users are sent first and separately, so that revoking a password never waits for a large library.

Each update carries the index in the first shard's log at which it was made, and a shard ignores an update
with a lower index than its last one. A round depends only on the two current states. So after a lost message,
a failover or a lack of memory, the leaders simply run another round.
"""

import logging
from typing import Final, NamedTuple

from ironkv.message_pack import UnpackError
from ironkv.modules.shards.machine.effects import SharedUpdate
from ironkv.modules.shards.machine.shared_state import SharedState
from ironkv.modules.shards.node.directory import Directory
from ironkv.modules.shards.node.messages import Compare, Envelope, Heartbeat, SharedDigests
from ironkv.modules.shards.node.own_log import OwnLog
from ironkv.modules.shards.state.shard_map import ShardMember
from ironkv.server.admission import Admission, Need
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.machine.items import cost_of_size

log = logging.getLogger(__name__)

PIECE_BYTES: Final = 1 << 20
"""Bytes of libraries after which an update takes no further library. A single one may be larger."""
SHARE_MAX: Final = 64 << 20
"""Maximum bytes of a `SharedUpdate`."""
RESEND_MS: Final = 500.0
"""Time after which a round that has had no effect is repeated."""
RESEND_BYTES_PER_MS: Final = 2_000
"""A large update extends `RESEND_MS` at this rate, because its receiver may still be logging it."""
BYTES_PER_MS: Final = 50_000
"""Limit on the throughput of all updates together.

Without it, the first shard would hold a copy of the update for every other shard in its send buffers at once.
"""
BURST_MS: Final = 100.0
"""Allowance for bursts: the bytes of this much time at `BYTES_PER_MS` may be sent at once."""
NO_MEMORY: Final = "this node has too little free memory"
WOULD_OPEN: Final = (
    "the default user has no password on the first shard, so copying would remove the password on this "
    "shard: set a password on the first shard with CONFIG SET requirepass"
)


class _Obstacle(Exception):
    """An update cannot be sent or logged. The message is the reason, which INFO reports."""


class _SyncRound(NamedTuple):
    """The latest round with one shard."""

    cause: tuple[object, ...]
    """Leader, term and digest of the other shard when the round began."""
    again_ms: float
    """Monotonic time at which the round is repeated. A change of `cause` repeats it sooner."""


class Distribution:
    """Both sides of the distribution: the first shard sends updates, and the others log them."""

    def __init__(self, own: OwnLog, directory: Directory, admission: Admission, accounts: Accounts) -> None:
        self._own = own
        self._group = own.group
        self._directory = directory
        self._admission = admission
        self._accounts = accounts
        self.obstacle = ""
        """Why the newest `SharedUpdate` was not sent or not logged by this leader; empty if it was."""
        self._digest = b""
        """Digest of the state that this node distributes; empty while it does not lead the first shard."""
        self._since_index = 0
        """Applied index at which this leader first saw that state."""
        self._rounds: dict[str, _SyncRound] = {}
        self._wanted: dict[str, tuple[ShardMember, SharedDigests]] = {}
        """Leader and digests of each shard that waits for an update."""
        self._image: tuple[SharedDigests, bytes] | None = None
        """The last encoded update, with the digests that it was made for. Most shards need the same one."""
        self._sent_until_ms = 0.0
        """Monotonic time until which the bytes sent so far use up the budget `BYTES_PER_MS`."""
        directory.on(SharedDigests, self._on_digests)
        directory.on(Compare, self._on_compare)
        directory.on(SharedUpdate, self._on_update)

    def _report(self, obstacle: str) -> None:
        if obstacle and obstacle != self.obstacle:
            log.warning("the users and functions of the first shard cannot be copied: %s", obstacle)
        self.obstacle = obstacle

    # -- at the first shard

    def lagging(self) -> list[str]:
        """Return the names of the reachable shards that may not have the current shared state yet."""
        names = []
        for shard in self._own.sharding.map.shards[1:]:
            heard = self._directory.fresh(shard.name)
            if heard is not None and not self._has_state(heard.heartbeat):
                names.append(shard.name)
        return names

    def unreached(self, index: int) -> list[str]:
        """Return the names of all shards that may lack the users which this node had at entry `index`."""
        names = []
        for shard in self._own.sharding.map.shards[1:]:
            heard = self._directory.heard.get(shard.name)
            # Each update brings the users, if these differ. So the libraries need not be complete.
            if heard is None or not (
                heard.heartbeat.shared_index >= index or self._has_state(heard.heartbeat)
            ):
                names.append(shard.name)
        return names

    def _has_state(self, heartbeat: Heartbeat) -> bool:
        """Return whether a heartbeat proves that its shard has the current shared state, and will keep it.

        An equal digest is not enough. Suppose that a user is created and then deleted, and the shard has seen
        neither change. Its digest is correct, but the delayed update that creates the user could still
        arrive, and bring the user back. So the shard must also have logged an update that was made after the
        last change, here the deletion. The shard then ignores all older updates.
        """
        return heartbeat.shared == self._own.shared.digest and heartbeat.shared_index >= self._since_index

    def poll(self) -> None:
        """Begin the rounds that are due, and send the updates that other shards wait for."""
        own = self._own
        if not own.leads:
            self.obstacle = ""
        digest = b""
        if own.leads and own.sharding.is_first:
            digest = own.shared.digest
        if digest != self._digest:  # all rounds so far concern another state
            self._digest = digest
            self._since_index = self._group.machine.applied
            self._image = None
            self._rounds.clear()
            self._wanted.clear()
        if not digest:
            return
        now = self._group.scheduler.monotonic_ms()
        lagging = self.lagging()
        for name in lagging:
            self._begin(name, now)
        while self._wanted and self._sent_until_ms <= now:
            name = next(iter(self._wanted))
            leader, digests = self._wanted.pop(name)
            self._send_update(name, leader, digests, now)
        if not (lagging or self._wanted):
            self._image = None
            self.obstacle = ""

    def _begin(self, name: str, now: float) -> None:
        """Begin a round with a shard, unless the previous one may still have an effect."""
        leader, heartbeat, _ = self._directory.heard[name]
        if self._own.sharding.has_had(heartbeat.version, heartbeat.map_digest) is False:
            # The other shard has a map that this log never had. So this node has been deposed, or its shard
            # was set back. Its users may be old, and sending them could restore revoked passwords.
            return
        cause = leader, heartbeat.term, heartbeat.shared
        previous = self._rounds.get(name)
        if previous is not None and previous.cause == cause and now < previous.again_ms:
            return
        self._rounds[name] = _SyncRound(cause, now + RESEND_MS)
        self._directory.send([leader], Compare())

    def _on_digests(self, envelope: Envelope, digests: SharedDigests) -> None:
        if envelope.shard in self._rounds:
            self._wanted[envelope.shard] = envelope.node, digests
            self._own.wake()

    def _send_update(self, name: str, leader: ShardMember, digests: SharedDigests, now: float) -> None:
        try:
            if self._image is None or self._image[0] != digests:
                self._image = digests, self._encode(digests)
            image = self._image[1]
            self._directory.send([leader], SharedUpdate(self._group.machine.applied, image))
        except (_Obstacle, MemoryError) as error:
            self._report(str(error) or NO_MEMORY)
            return
        self._sent_until_ms = max(self._sent_until_ms, now - BURST_MS) + len(image) / BYTES_PER_MS
        again_ms = now + RESEND_MS + len(image) / RESEND_BYTES_PER_MS
        self._rounds[name] = self._rounds[name]._replace(again_ms=again_ms)

    def _encode(self, digests: SharedDigests) -> bytes:
        """Return the image of the next update for a shard with these digests. Raises _Obstacle."""
        state = self._own.shared
        with_users = digests.users != state.users_digest
        size = sum(user.size for user in state.users) if with_users else 0
        names = set()
        if not with_users:
            present = set(digests.libraries)
            for library, digest in zip(state.libraries, state.library_digests, strict=True):
                if digest not in present and size < PIECE_BYTES:
                    names.add(library.name)
                    size += library.size
        self._check_room(size + len(state.further))
        return state.encode_only(with_users=with_users, libraries=names)

    def _check_room(self, size: int) -> None:
        """Raise _Obstacle unless this node has the memory to handle an image of `size` bytes."""
        if size > SHARE_MAX:
            raise _Obstacle(
                f"the users and functions take {size} bytes, above the limit of {SHARE_MAX}: delete some"
            )
        if not self._admission.machine_has_room(cost_of_size(size)):
            raise _Obstacle(NO_MEMORY)

    # -- at the other shards

    def _on_compare(self, envelope: Envelope, compare: Compare) -> None:
        if self._own.leads:
            state = self._own.shared
            self._directory.send([envelope.node], SharedDigests(state.users_digest, state.library_digests))

    def _on_update(self, envelope: Envelope, share: SharedUpdate) -> None:
        own = self._own
        name = SharedUpdate, share.index
        if not own.leads or own.sharding.is_first or name in own.in_flight:
            return
        try:
            if self._is_news(share):
                refusal = own.submit(name, share, need=Need.MACHINE, size_max=SHARE_MAX)
                self._report("" if refusal is None else str(refusal))
        except (_Obstacle, MemoryError) as error:
            self._report(str(error) or NO_MEMORY)

    def _is_news(self, share: SharedUpdate) -> bool:
        """Return whether an update from the first shard is worth logging on this shard.

        It is if its index is higher than that of the last update, or is the same but the update changes the
        shared state. Raises _Obstacle if the update is too large or malformed, or if it is this shard's first
        update and would let clients in without the password that they need now.
        """
        present = self._own.shared
        index = self._own.sharding.shared_index
        if share.index < index:
            return False
        self._check_room(len(share.image))
        try:
            state = present.after(share.image)
        except (ValueError, TypeError, UnpackError) as error:
            # Once in the log, an invalid image would stop every node of this shard when it is applied.
            raise _Obstacle(f"this node cannot decode the received copy ({type(error).__name__})") from error
        # The first update replaces the users that this cluster had before it joined. That must not silently
        # remove its password. Later updates are deliberate changes by an administrator.
        if index == 0 and self._would_open(state):
            raise _Obstacle(WOULD_OPEN)
        return share.index > index or state.digest != present.digest

    def _would_open(self, state: SharedState) -> bool:
        """Return whether these users would admit clients without a password, although one is required now."""
        return not self._accounts.open and self._accounts.is_open_with(state.users)
