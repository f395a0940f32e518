"""Interface between the HTTP port and its node."""

from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from ironkv.features.health.exchange import GatheredFacts


class Busy(Exception):
    """Error: the node's loop did not answer in time."""


class AskNode(Protocol):
    """Function that runs `work` on the node's loop and returns its result. It raises Busy."""

    def __call__[T](self, work: Callable[[], T]) -> Awaitable[T]: ...


class NodeApi(Protocol):
    """Node as seen by the HTTP server."""

    def call[T](self, work: Callable[[], T]) -> Future[T]:
        """Run `work` on the node's loop."""

    @property
    def id(self) -> str:
        """Id of the node. Any thread may read it."""

    @property
    def data_dir(self) -> Path:
        """Data directory of the node. Any thread may read it."""

    def gather_facts(self) -> Future[GatheredFacts]:
        """Ask all nodes for their INFO fields, settings and members. Call this on the node's event loop."""

    def run_command(
        self, words: list[bytes], database: int, client: str, result: Future[tuple[bytes, int]]
    ) -> None:
        """Run a command without checking ACL rules. Call this on the node's event loop.

        `client` is shown as the client's address. `result` receives the reply in RESP2, and the number of the
        database that is selected afterwards. Any thread may cancel `result`, which aborts the command.
        """

    def stats(self) -> dict[str, Any]:
        """Return the stats of `web.node_stats`. Call this on the node's loop."""

    def may_see_names(self, user: bytes, password: bytes, client: str) -> bool:
        """Return whether this login may read `stats_with_names`. Call this on the node's loop."""

    def stats_with_names(self) -> dict[str, Any]:
        """Return the stats that name keys. Call this on the node's loop."""

    def console_data(self) -> dict[str, Any]:
        """Return the stats, the slow commands, the biggest and hottest keys, and the recent load.

        Call this on the node's event loop.
        """

    def change_members(self, words: list[str], client: str, result: Future[str]) -> None:
        """Run RAFT ADD, PROMOTE, REMOVE or TRANSFER. Call this on the node's event loop.

        `words` begins with the subcommand. `result` gets "" on success, and otherwise the error message.
        That may take many seconds, because the change needs the agreement of other nodes. Cancelling `result`
        withdraws a change that has not begun.
        """

    def note_wrong_token(self, client: str) -> None:
        """Record a request with a wrong token in the audit log. Any thread may call this."""

    def is_open(self) -> bool:
        """Return True if clients have all permissions without a password. Any thread may call this."""

    def silent_s(self) -> float:
        """Return the seconds since the node's loop last ran its timer. Any thread may call this."""
