"""Remembers which recent terms ended although their leader was neither killed nor stalled.

A request that was in flight at two lost leaders is not sent to a third, because it may be what crashes them
(`request_rules.retry_limit`). But a leader also steps down if its followers are frozen or cut off. If its
event loop has kept running until then, no request is to blame, and the former leader tells the other nodes.
A leader that has handed over on purpose has survived its term, too (`transferred_terms`).
"""

from collections import deque
from collections.abc import Iterator
from itertools import chain
from math import inf
from typing import TYPE_CHECKING

from ironkv.replication.leadership.transferred_terms import TERMS_MAX, TransferredTerms
from ironkv.replication.peers.channel import PeerMessage
from ironkv.system import clock

if TYPE_CHECKING:
    from ironkv.replication.group import Group


class SteppedDown(PeerMessage, tag=57):
    """The sender has led this term, and its event loop was running when the term ended."""

    term: int


class SurvivedTerms:
    """Terms whose leader has handed over or has only stepped down, as far as this node has heard."""

    def __init__(self, group: Group, transferred: TransferredTerms) -> None:
        self._group = group
        self._transferred = transferred
        self._terms: deque[int] = deque(maxlen=TERMS_MAX)
        self._led_term = 0
        """Term in which this node leads; 0 if it does not."""
        self._stall_s = group.settings.raft.election_timeout_ms / 1000
        """Pause of the event loop in seconds that can cause an election."""
        self._stalled_at_s = -inf
        """Monotonic time at which the last such pause has ended."""
        group.channel.on(SteppedDown, self._on_message)
        group.events.role_changed.subscribe(self._on_role_change)
        group.cron.every(0.0, self._note_stall)

    def __iter__(self) -> Iterator[int]:
        return chain(self._transferred, self._terms)

    def _note_stall(self) -> None:
        if self._group.cron.delay_s >= self._stall_s:
            self._stalled_at_s = self._group.cron.now_s

    @property
    def _has_stalled(self) -> bool:
        """Whether a pause of the event loop may have caused the election that ends this node's term."""
        self._note_stall()  # Raft's timer runs before the jobs of its turn
        now_s = clock.boot_s()
        # After a pause, the messages of the next leader are read before the timer runs.
        is_timer_late = now_s - self._group.cron.now_s >= self._stall_s
        return is_timer_late or now_s - self._stalled_at_s < self._group.timeout_ms / 1000

    def _on_role_change(self) -> None:
        group = self._group
        ended = self._led_term
        self._led_term = group.driver.core.term if group.leading else 0
        if ended not in (0, self._led_term) and not self._has_stalled:
            self._terms.append(ended)
            for peer in group.reachable():
                group.channel.send(peer, SteppedDown(ended))

    def _on_message(self, peer: str, message: SteppedDown) -> None:
        if self._group.is_member(peer):
            self._terms.append(message.term)
