"""Resend timer: how long to wait for an answer before a large message is requested or sent again.

Suppose that a message needs 2 s on a slow link, and is repeated after 1 s. The copy then delays the next
message, which is repeated twice, and soon the link carries nothing but copies. So the wait follows the time
that answers really take, as in TCP (RFC 6298).
"""


class ResendTimer:
    """Timer for a series of messages, of which one at a time is unanswered. Times are monotonic, in ms."""

    def __init__(self, shortest_ms: float, longest_ms: float) -> None:
        self._shortest_ms = shortest_ms
        self._longest_ms = longest_ms
        self.wait_ms = shortest_ms
        self._since = 0.0
        self._is_measuring = False
        """Whether the message was sent only once, and nothing has arrived since."""

    def set_limit(self, longest_ms: float) -> None:
        """Change the longest wait. A lower limit also shortens the running wait."""
        self._longest_ms = longest_ms
        self.wait_ms = min(self.wait_ms, longest_ms)

    def is_due(self, now: float) -> bool:
        return now - self._since >= self.wait_ms

    def on_send(self, now: float) -> None:
        """Start the wait for the answer to a new message."""
        self._since = now
        self._is_measuring = True

    def on_resend(self, now: float) -> None:
        """Start the wait again, for twice as long."""
        self._since = now
        self._is_measuring = False
        self.wait_ms = min(2 * self.wait_ms, self._longest_ms)

    def on_answer(self, now: float) -> None:
        """Record an answer or a part of one. The next wait is twice the time that the answer took.

        After a resend, the answer may belong to either copy. Its time then says nothing, and the wait stays.
        """
        if self._is_measuring:
            self.wait_ms = min(max(2 * (now - self._since), self._shortest_ms), self._longest_ms)
        self.on_duplicate(now)

    def on_duplicate(self, now: float) -> None:
        """Start the wait again, because the link is busy with an answer that says nothing about its delay."""
        self._since = now
        self._is_measuring = False
