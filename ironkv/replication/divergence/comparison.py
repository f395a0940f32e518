"""Replica comparison: checks that all replicas have the same data at the same entry.

design/faults-of-a-node.md gives the reasons.

From time to time, every replica hashes its whole state at the same log entry, and sends the resulting
*digest* to the leader. A member whose digest differs from that of a majority fetches the data again from the
leader (`disk.state_refetch`). If the leader itself differs, it first hands over leadership. If no majority
agrees, nobody can know which data is right. A log message and the metrics then report the difference, and all
nodes continue.

The leader runs some writes in advance, such as those of scripts, and logs them as *effects* that must succeed
on every replica. If an effect fails on a member, that member's data probably differs. The member becomes
*suspect*, and serves no data until a comparison has confirmed its digest. The leader starts this comparison
immediately, by logging a special entry. The suspect member needs a decision even if no majority agrees. So in
that case, once all voters have answered, the leader's data counts as right. A leader that is suspect itself
first hands over to a voter that is not, if there is one.

Until the decision, a suspect leader is in an outage (`request_rules.outage`): new requests, waiting batches
and the replies of applied ones all wait, so that one faulty write costs the other clients only a pause.

The messages are:

    member → leader   DIGEST     version, index, digest    the newest digest, repeated every few seconds
    leader → member   DIFFERS    index, digest             the right digest is this one, and not the member's
    leader → member   CONFIRMED  index, digest             the suspect member's digest is right
    member → all      SUSPECT    version, index            an effect of this entry has failed on the member
"""

import contextlib
import logging
from collections import Counter, deque
from collections.abc import Iterable
from typing import Final

from ironkv.errors import FatalError, NotAvailable
from ironkv.replication.divergence.version_history import OWN_VERSION, VersionHistory
from ironkv.replication.group import STORAGE_INTERVAL_S, Group
from ironkv.replication.writes.batch import ReplyReceiver
from ironkv.state.commands.costs.model import FREE
from ironkv.state.machine.items import Effects
from ironkv.state.tables import feature_level
from ironkv.storage.advice import UPGRADE_GUIDE
from ironkv.storage.snapshots import transfer

log = logging.getLogger(__name__)

REPORT_EVERY_MS: Final = 5_000.0
SUSPECT_MS: Final = 2_000.0
"""Time in ms for which the leader regards a member as suspect after its last SUSPECT message."""
RETRY_MS: Final = 1_000.0
"""Time in ms after which the leader requests a comparison again, if a reachable member has sent no digest.

The time doubles with each retry, because a new request aborts the hashing on a slow member.
"""
MISSED_MAX: Final = 5
"""Number of comparisons in a row that a voter may miss before it is reported as left out.

Missing a few is normal: a slower machine hashes its state less often (`storage.snapshots.hasher`), and
reports later.
"""
VERSION: Final = OWN_VERSION.encode()
"""Version sent with a digest. Other versions may encode the same state differently, so they are ignored."""


class ReplicaComparison(ReplyReceiver):
    """This node's role in the comparisons."""

    def __init__(self, group: Group) -> None:
        super().__init__()
        self._group = group
        self._hasher = group.persistence.hasher
        self._me: str = group.settings.node.id
        self._reports: dict[str, tuple[int, bytes]] = {}
        """Newest (index, digest) of this node and, on the leader, of the other members."""
        self._report_at = 0.0
        self.differing: tuple[str, ...] = ()
        """Members that differed in the last comparison. Only the leader has them."""
        self.equal_index = 0
        """Index of the newest entry at which all voters were compared, and all digests were equal.

        Only the leader updates this.
        """
        self._missed: dict[str, deque[int]] = {}
        """By reachable voter: the last entries that any member has hashed since that voter was compared."""
        self._newest_index = 0
        """Highest index that `_missed` has counted."""
        self.differences = 0
        """Number of times that this node has found a difference since it started."""
        self._suspect_index = 0
        """Value of `StateMachine.suspect_index` for which this node has stopped serving."""
        self._suspects: dict[str, tuple[int, float]] = {}
        """Suspect members: the index of their newest failure, and when they reported (monotonic ms)."""
        self._requested_at = 0
        """Applied index at this node's last request for a comparison."""
        self._retry_at = 0.0
        self._retry_ms = RETRY_MS
        self._first_failure = 0
        """Index of the first entry that has failed since the state was last known to be right; else 0."""
        self._history = VersionHistory(
            group.persistence.directory.path,
            f"{VERSION.decode()}, feature level {feature_level.LEVEL}",
            group.persistence.journal.last_index,
            may_roll_back=group.settings.cluster.hold_feature_level,
        )
        group.events.role_changed.subscribe(self._note_leader)
        group.persistence.on_hashed = self.hashed
        group.events.serving_changed.subscribe(self._on_serving_changed)
        group.events.snapshot_part.subscribe(self.received)
        group.cron.every(STORAGE_INTERVAL_S, self.check)

    @property
    def remark(self) -> str:
        """Message for the operator; empty if there is none."""
        if self._group.persistence.refetching.active:
            return "this node's data differed from the other replicas: it is fetching the data again"
        if index := self._group.machine.suspect_index:
            return (
                f"a write in entry {index} has failed unexpectedly on this node: the node serves no data "
                "until a majority confirms that it has the same data"
            )
        return f"replicas differ: {', '.join(self.differing)}" if self.differing else ""

    @property
    def left_out(self) -> list[str]:
        """Reachable voters that the recent comparisons have not included. Only the leader knows them."""
        names = {name for name, missed in self._missed.items() if len(missed) == MISSED_MAX}
        # If no node has enough memory for a check, there is no comparison that any of them could miss.
        if self._group.leading and self._hasher.failures >= MISSED_MAX:
            names.add(self._me)
        return sorted(names)

    # -- events

    def hashed(self, index: int, digest: bytes) -> None:
        """Record the digest of this node's state at entry `index`, and compare it."""
        self._reports[self._me] = index, digest
        self._report_at = 0.0
        self._retry_at = self._group.scheduler.monotonic_ms() + self._retry_ms
        self.check()
        self._compare()

    def _note_leader(self) -> None:
        """Record a new leader's version, before this node stores an entry that the leader may acknowledge."""
        core = self._group.driver.core
        if core.leader is None:
            return
        if self._group.links.identity.runs_other_version(core.leader):
            self._history.follow_other_version()
        else:
            self._history.follow_own_version(core.last_index)

    def _on_serving_changed(self) -> None:
        """Check the state later: this event may come in the middle of an entry."""
        self._group.events.applied.subscribe(self._on_applied)
        if self._group.is_suspect and not self._group.persistence.refetching.active:
            self._first_failure = self._first_failure or self._group.machine.suspect_index
        else:
            self._first_failure = 0
        if not self._group.is_suspect:  # a snapshot may have replaced the data, which confirms no reply
            self._end_doubt(is_confirmed=False)

    def _end_doubt(self, *, is_confirmed: bool) -> None:
        self._group.proposals.in_flight.end_doubt(is_confirmed=is_confirmed)
        self._group.wake()

    def _on_applied(self, size: int) -> None:
        """Stop serving if an effect has failed since the last call."""
        group = self._group
        group.events.applied.unsubscribe(self._on_applied)
        index = group.machine.suspect_index
        if index not in (0, self._suspect_index) and not group.persistence.refetching.active:
            self._suspect_index = index
            group.events.state_suspect()
            group.scheduler.run_later(0.0, self.check)  # later, because it may enter the driver

    def check(self) -> None:
        """Do the periodic work: report this node's digest, or as leader request a due comparison.

        While this node is fetching its data again, it only tries to hand over leadership.

        Raises FatalError if this node is suspect, and a different version of IronKV may have applied the
        entry. The failed effect may need that version, and digests of different versions cannot be compared.
        """
        group = self._group
        if group.persistence.refetching.active:
            self._reports.pop(self._me, None)
            self._end_doubt(is_confirmed=False)
            if not self._has_other_voters():
                log.error(
                    "this node's data differed only from replicas that are no longer members: keeping the "
                    "data"
                )
                group.persistence.refetching.end()
            else:
                self._hand_over()
            return
        if group.is_suspect:
            self._report_suspicion()
        if group.leading:
            self._request_comparison()
            return
        self.differing = ()
        self._missed = {}
        self._requested_at = 0
        now = group.scheduler.monotonic_ms()
        leader = group.leader()
        is_due = now >= self._report_at or group.is_suspect
        if leader is not None and self._me in self._reports and is_due:
            self._report_at = now + REPORT_EVERY_MS
            group.links.send_snapshot_part(leader, [transfer.DIGEST, VERSION, *self._reports[self._me]])

    def received(self, peer: str, content: list[object]) -> None:
        """Handle one of the four messages above, which `peer` has sent as `content`.

        The messages of snapshot transfers arrive by the same path, and are ignored here. Raises FatalError if
        this node is suspect and the peer runs a different version of IronKV, because digests of different
        versions cannot be compared.
        """
        group = self._group
        match content:
            case [transfer.DIGEST, bytes(version), int(index), bytes(digest), *_] if version == VERSION:
                # A busy leader may still be hashing the entry of the member's last digest, and would then
                # find nothing to compare its own with. The member will send the new one again.
                if peer not in self._reports or self._reports[peer][0] != self._hasher.index:
                    self._reports[peer] = index, digest
                self._compare()
            case [transfer.DIGEST, bytes(), int(), bytes(), *_] if group.is_member(peer):
                self._stop_if_suspect(peer)
            case [transfer.SUSPECT, bytes(version), int(), *_] if version != VERSION:
                group.links.send_snapshot_part(peer, [transfer.DIGEST, VERSION, 0, b""])
            case [transfer.SUSPECT, bytes(), int(index), *_] if group.is_member(peer):
                is_new = peer not in self._suspects
                self._suspects[peer] = index, group.scheduler.monotonic_ms()
                self._reports.pop(peer, None)  # its digest follows, unless it has restarted since
                if is_new and group.leading:
                    self._request_comparison()
            case [transfer.DIFFERS | transfer.CONFIRMED, int(index), bytes(digest), *_] if (
                peer == group.leader()
            ):
                self._accept(index, digest)

    # -- a suspect state

    def _report_suspicion(self) -> None:
        group = self._group
        index = group.machine.suspect_index
        members = group.driver.core.configuration.everybody
        peers = sorted(members - {self._me})
        for peer in peers:
            if group.links.identity.runs_other_version(peer):
                self._stop_if_suspect(peer)
        self._stop_if_foreign()
        if not self._has_other_voters():
            self._trust("this node is the only voter")
            return
        self._suspects[self._me] = index, group.scheduler.monotonic_ms()
        for peer in peers:
            group.links.send_snapshot_part(peer, [transfer.SUSPECT, VERSION, index])

    def _has_other_voters(self) -> bool:
        return bool(self._group.driver.core.configuration.voters - {self._me})

    def _stop_if_suspect(self, peer: str) -> None:
        """Raise FatalError if an effect has failed here, because `peer` runs another version.

        `peer` may have applied and acknowledged the write. So the nodes of this version must not confirm each
        other's data, even if they are a majority. The advice is always to install the version of `peer`: this
        version is known to fail, and if the other one fails too, nothing is lost by trying it.
        """
        index = self._group.machine.suspect_index
        if index and not self._group.persistence.refetching.active:
            self._history.mark_foreign(index)
            raise FatalError(
                f"a write in entry {index} has failed unexpectedly on this node. The nodes cannot compare "
                f"their data, because {peer} runs another version of IronKV, which may have applied the "
                f"write. Install the version of {peer} on this node before you start it again. Do not "
                f"install this node's version on {peer}, because that can lose an acknowledged write: "
                f"{UPGRADE_GUIDE}"
            )

    def _stop_if_foreign(self) -> None:
        """Raise FatalError if another version may have applied the failed entry, and is gone now."""
        index = self._first_failure
        if self._history.is_foreign(index):
            raise FatalError(
                f"a write in entry {index} has failed unexpectedly on this node, and another version of "
                "IronKV may have applied and acknowledged it. Start this node with the other version of the "
                f"upgrade or the rollback: {UPGRADE_GUIDE}"
            )

    def _accept(self, index: int, right: bytes) -> None:
        """Act on the leader's decision that `right` is the digest of the state at entry `index`."""
        at, mine = self._reports.get(self._me, (0, b""))
        if at != index or not mine:
            return
        if mine != right:
            self._step_out(index, mine, right)
        elif 0 < self._group.machine.suspect_index <= index:
            self._trust(f"the comparison of the replicas at entry {index} has confirmed the data")

    def _trust(self, reason: str) -> None:
        group = self._group
        log.warning("serving data again: %s", reason)
        self._end_doubt(is_confirmed=True)
        group.machine.set_suspect(0)
        self._suspect_index = 0
        self._suspects.pop(self._me, None)
        group.persistence.save_soon()  # or a restart would meet the failure again

    def _step_out(self, index: int, mine: bytes, right: bytes) -> None:
        """Stop serving, and fetch the state again."""
        log.error(
            "this node's data differs from the other replicas at entry %d: digest %s, but the majority has "
            "%s. Fetching the data again from the leader",
            index,
            mine.hex(),
            right.hex(),
        )
        self._suspects.pop(self._me, None)
        self._group.persistence.refetch(index)
        self._group.stop_serving()
        self.check()

    def _hand_over(self, target: str | None = None) -> None:
        group = self._group
        if group.leading and not group.driver.transferring:
            with contextlib.suppress(NotAvailable):
                group.driver.transfer(target, drains=False)  # no batch is logged while the data is suspect

    # -- on the leader

    def _request_comparison(self) -> None:
        """Log a request for a comparison if a member is suspect and the known digests cannot decide."""
        group = self._group
        now = group.scheduler.monotonic_ms()
        applied = group.machine.applied
        self._suspects = {name: each for name, each in self._suspects.items() if now - each[1] < SUSPECT_MS}
        if not self._suspects:
            self._retry_ms = RETRY_MS
            return
        failed_at = max(index for index, _ in self._suspects.values())
        if self.pending or failed_at > applied:
            return
        if failed_at <= self._requested_at:
            if now < self._retry_at or self._hasher.active or self._have_all_reported(failed_at):
                return
            self._retry_ms *= 2
        self._requested_at = applied
        self._retry_at = now + self._retry_ms
        check = Effects([])  # it is logged as `effects.CHECK`
        if group.is_suspect:
            group.proposals.add_first(check)
            group.wake()
        else:
            group.proposals.close_batch()
            group.submit_item(self, check, FREE)

    def _have_all_reported(self, failed_at: int) -> bool:
        """Return whether all reachable members have hashed the same entry, at or after `failed_at`."""
        group = self._group
        names = [self._me, *filter(group.is_member, group.reachable())]
        indexes = {self._reports.get(name, (0, b""))[0] for name in names}
        return len(indexes) == 1 and min(indexes) >= failed_at

    def _compare(self) -> None:
        """Compare the digests of the newest entry that two members have hashed. Only the leader does so."""
        group = self._group
        if not group.leading:
            return
        members = group.driver.core.configuration
        reports = {name: each for name, each in self._reports.items() if name in members.everybody}
        counts = Counter(index for index, _ in reports.values())
        # A suspect leader takes no snapshot, so a member that waits for one never sends a digest.
        silent = group.persistence.requests.waiting if group.is_suspect else frozenset()
        is_alone = bool(silent) and members.voters - silent == {self._me}
        index = max((index for index, count in counts.items() if count > 1 or is_alone), default=0)
        digests = {name: digest for name, (at, digest) in reports.items() if at == index}
        self._note_check(max(counts, default=0))
        self._note_compared(index, digests)
        if not digests:
            return
        right = self._right_digest(digests, members.voters, silent)
        self._note_differences(index, digests, right)
        if not right:
            return
        for name, digest in digests.items():
            if name != self._me and (digest != right or name in self._suspects):
                verdict = transfer.CONFIRMED if digest == right else transfer.DIFFERS
                group.links.send_snapshot_part(name, [verdict, index, right])
        self._accept(index, right)

    def _right_digest(
        self, digests: dict[str, bytes], voters: frozenset[str], silent: frozenset[str]
    ) -> bytes:
        """On the leader, return the digest that counts as correct, or `b""` if that cannot be decided yet.

        `digests` maps members to their digests for one entry. A digest that a majority of `voters` has is
        correct.

        If there is no such majority, a suspect member would never serve again. So if some member is suspect,
        and all voters have answered apart from the `silent` ones, which cannot answer, the leader's own
        digest wins. But if the leader is suspect itself and another voter is not, the leader decides nothing,
        and transfers leadership to that voter.
        """
        for digest, count in Counter(digests[name] for name in voters & digests.keys()).items():
            if 2 * count > len(voters):
                return digest
        if not self._suspects or not voters - silent <= digests.keys() or self._me not in digests:
            return b""
        # No further digest can come, and the suspect members would never serve again.
        others = sorted(voters - silent - self._suspects.keys())
        if self._me in self._suspects and others:
            self._hand_over(others[0])
            return b""
        return digests[self._me]

    def _note_check(self, index: int) -> None:
        """Count a member's check at entry `index` as missed by each voter, until that voter is compared."""
        if index <= self._newest_index or not self._has_other_voters():
            return
        self._newest_index = index
        voters = self._group.driver.core.configuration.voters & {self._me, *self._group.reachable()}
        self._missed = {name: deque([*self._missed.get(name, ()), index], MISSED_MAX) for name in voters}

    def _note_compared(self, index: int, names: Iterable[str]) -> None:
        for name in names:
            missed = self._missed.get(name)
            while missed and missed[0] <= index:
                missed.popleft()

    def _note_differences(self, index: int, digests: dict[str, bytes], right: bytes) -> None:
        if len({*digests.values()}) == 1:
            members = self._group.driver.core.configuration
            # Equal digests say nothing about a member that has sent none.
            self.differing = tuple(sorted(members.everybody.intersection(self.differing).difference(digests)))
            if members.voters <= digests.keys():
                self.equal_index = index
            return
        differing = tuple(sorted(name for name in digests if digests[name] != right))
        if differing != self.differing:
            self.differing = differing
            self.differences += 1
            by_member = ", ".join(f"{name} {digest.hex()}" for name, digest in sorted(digests.items()))
            what = (
                "the nodes in the minority fetch the data again" if right else "no majority has the same data"
            )
            log.error("the data of the replicas differs at entry %d. Digests: %s; %s", index, by_member, what)
