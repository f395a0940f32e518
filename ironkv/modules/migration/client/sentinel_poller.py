"""Continuously asks Redis Sentinel which server is the primary, during a migration from that primary.

Asking only when the replication connection breaks would not be enough. A former primary that is frozen or
partitioned keeps the connection open, and the cluster would go on serving its outdated data.

Each Sentinel is polled by its own thread, so one that hangs does not delay the others. A Sentinel's answer,
called its *view*, has the primary's address and the configuration epoch, which rises with each failover.
"""

import ssl
import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from ironkv.admin.client.access import Access
from ironkv.modules.migration.client.sentinels import (
    ANSWER_S,
    SentinelView,
    ask_for_primary,
    majority_of,
    newest,
)
from ironkv.modules.migration.state.migration import format_address

POLL_S: Final = 0.5
"""Seconds between two questions to a Sentinel."""


class SentinelPoller:
    """The latest answers of some Sentinels. All methods except `_poll` are for the event loop."""

    def __init__(
        self,
        sentinels: Sequence[Access],
        master_name: str,
        make_context: Callable[[], ssl.SSLContext] | None = None,
    ) -> None:
        """Prepare the poller. With TLS, `make_context` reads the certificates anew for each connection."""
        self._make_context = make_context
        self._sentinels = sentinels
        self._master_name = master_name
        self._answers: list[SentinelView | str | None] = [None] * len(sentinels)
        """Each Sentinel's view, or why it has given none; None at first. A thread assigns only its own."""
        self._closed = threading.Event()

    def start(self) -> None:
        """Begin to ask. Raises RuntimeError if the system has no thread left."""
        for position in range(len(self._sentinels)):
            threading.Thread(target=self._poll, args=(position,), name="sentinel", daemon=True).start()

    def close(self) -> None:
        """Make the threads exit soon."""
        self._closed.set()

    def _poll(self, position: int) -> None:
        sentinel = self._sentinels[position]
        address = format_address(sentinel.host, sentinel.port)
        while not self._closed.is_set():
            try:
                if self._make_context is not None:
                    sentinel = replace(sentinel, context=self._make_context())
                with sentinel.connect(timeout=ANSWER_S) as client:
                    while not self._closed.is_set():
                        self._answers[position] = ask_for_primary(client, self._master_name)
                        self._closed.wait(POLL_S)
            except Exception as error:  # if the thread exited, its last view would count for ever
                self._answers[position] = f"{address}: {str(error).removeprefix(f'{address}: ')}"
                self._closed.wait(POLL_S)

    def views(self) -> list[SentinelView]:
        """Return the views of the Sentinels that have answered the latest question."""
        return [answer for answer in self._answers if isinstance(answer, SentinelView)]

    @property
    def has_asked(self) -> bool:
        """Whether a majority has answered, or each Sentinel has had its chance."""
        return len(self.views()) >= majority_of(len(self._answers)) or None not in self._answers

    def primary(self, known_epoch: int) -> SentinelView | None:
        """Return the view that names the primary to follow, or None to stay with the known primary.

        The view with the highest epoch is accepted if that epoch is above `known_epoch`, the epoch of the
        known primary. A view with a lower or equal epoch may come from a Sentinel that has missed a failover,
        and following it would replace the cluster's data with that of a former primary. But epochs restart at
        0 when an operator rebuilds the Sentinels, so the view is accepted whatever its epoch if all Sentinels
        agree on its address.
        """
        views = self.views()
        if not views:
            return None
        best = newest(views)
        is_unanimous = [view.address for view in views] == [best.address] * len(self._answers)
        if best.epoch > known_epoch or is_unanimous:
            return best
        return None

    def agreeing(self, address: str) -> int:
        """Return the number of Sentinels that name this primary."""
        return sum(view.address == address for view in self.views())

    def trouble(self, address: str) -> str:
        """Describe the first Sentinel that has failed or names another primary; empty if there is none."""
        for sentinel, answer in zip(self._sentinels, self._answers, strict=True):
            if isinstance(answer, str):
                return answer
            if answer is not None and answer.address != address:
                where = format_address(sentinel.host, sentinel.port)
                return (
                    f"{where} names {answer.address} as the primary (Sentinel's config-epoch is "
                    f"{answer.epoch})"
                )
        return ""
