"""The follower's side of log replication: accepts entries from the leader (§5.3), and acknowledges them.

Invariants
    F1  Up to the index `_matched`, this log is known to agree with the log of the current term's leader.
        Committed entries always agree (§5.4.3).
    F2  An entry is acknowledged only if it agrees with the leader's log and is on this node's disk, so a
        crash cannot undo an acknowledgement.
"""

from ironkv.raft.configuration import Members
from ironkv.raft.log import Log
from ironkv.raft.messages import Append, AppendReply, Message
from ironkv.raft.persistent_state import PersistentState


class Follower:
    __slots__ = (
        "_ack_owed",
        "_acked",
        "_hard",
        "_log",
        "_matched",
        "_me",
        "_members",
        "_outbox",
        "_recovery_end",
        "is_idle",
    )

    def __init__(
        self, me: str, log: Log, members: Members, hard: PersistentState, outbox: list[Message]
    ) -> None:
        self._me = me
        self._log = log
        self._members = members
        self._hard = hard
        self._outbox = outbox
        self._matched = log.commit
        self._acked = 0
        self._ack_owed = False
        self._recovery_end: int | None = None
        """Index up to which a node that has lost its disk must store the log before it counts as recovered.

        None until the leader has sent that index (`Append.recovery_complete`).
        """
        self.is_idle = False
        """Whether this node serves no clients (`AppendReply.is_idle`)."""

    def set_idle(self, is_idle: bool) -> None:
        """Set `is_idle`. If clients have come, tell the leader without waiting for its next message."""
        if self.is_idle and not is_idle and self._acked:
            self._ack_owed = True
        self.is_idle = is_idle

    def begin(self) -> None:
        """Begin a new term. What was known about the previous leader's log is void."""
        self._matched = self._log.commit
        self._acked = 0
        self._ack_owed = False
        self._recovery_end = None

    def installed(self, index: int, *, replaced: bool) -> None:
        """Record that a snapshot at `index` is installed. `replaced`: it replaced the log."""
        self._matched = index if replaced else max(self._matched, index)

    def handle_append(self, message: Append, round_number: int) -> None:
        """Handle an AppendEntries request or a heartbeat from the current leader.

        The leader numbers its heartbeats, and `round_number` is the highest number received so far. If the
        request is rejected, the reply includes that number. The caller has checked that the request
        contradicts no committed entry.
        """
        prev = message.prev_index
        log = self._log
        last = prev + len(message.entries)
        if message.entries and (message.entries[0].index != prev + 1 or message.entries[-1].index != last):
            return
        if prev == log.last_index and message.prev_term == log.last_term:  # mostly
            if message.entries:
                log.append(message.entries)
                self._members.appended(message.entries)
        elif log.matches(prev, message.prev_term) or prev < log.first_index - 1:
            new = log.merge(message.entries)
            if new:
                # A correct leader never replaces its own entries. If a faulty one does, `matched` must not
                # stay beyond the end of the log.
                self._matched = min(self._matched, new - 1)
                self._members.cut(new)
                self._members.appended(message.entries[new - prev - 1 :])
        else:
            self._reject(message, round_number)
            return
        self._matched = max(self._matched, last)
        # Never commit beyond `matched`: later entries of this log may still be replaced (§5.3).
        if message.commit > log.commit:
            log.commit_to(max(log.commit, min(message.commit, self._matched)))
        if message.recovery_complete and self._hard.recovering and self._recovery_end is None:
            self._recovery_end = message.commit  # keep the first: later ones would delay recovery under load
        # Answer a heartbeat immediately, with what is durable so far. Answer entries once they are durable.
        if not message.entries or last <= log.durable:
            self._ack_owed = True

    def _reject(self, message: Append, round_number: int) -> None:
        """Reject an Append whose previous entry does not match this log.

        The reply names the last entry on which the logs may agree, so the leader can skip a whole conflicting
        term instead of going back one entry at a time (end of §5.3).
        """
        log = self._log
        hard = self._hard
        hint = max(log.last_with_term_up_to(message.prev_term, message.prev_index), log.first_index - 1)
        reply = AppendReply(
            self._me, message.sender, hard.term, round_number, None, hint, log.term(hint), hard.recovering
        )
        hard.send_when_durable(reply, self._outbox)

    def send_ack(self, leader: str, round_number: int) -> None:
        """Tell the leader up to which index its log is on this node's disk (F2).

        Nothing is sent unless that index has grown, or a message such as a heartbeat still needs a reply. The
        reply includes `round_number`, the number of the newest heartbeat that this node has received.
        """
        hard = self._hard
        if hard.recovering and not self._members.has_forgotten(self._me, recovering=True):
            hard.finish_recovery(leader)  # a founder whose directory the log names: nothing is forgotten
            self._ack_owed = True
        if not hard.durable:
            return
        match = min(self._matched, self._log.durable)
        if self._recovery_end is not None and match >= self._recovery_end:
            # This node again has every entry that it ever helped to commit. Every node that it may have voted
            # for in a later term has since answered in this one (voters.py).
            self._recovery_end = None
            hard.finish_recovery(leader)
            self._ack_owed = True
            return
        if self._ack_owed or match > self._acked:
            self._ack_owed = False
            self._acked = match
            reply = AppendReply(
                self._me, leader, hard.term, round_number, match, 0, 0, hard.recovering, self.is_idle
            )
            self._outbox.append(reply)
