"""States of a client, such as an open transaction or a subscription, and gates.

A client has no flag for any of them. It is in a state exactly while it holds the state's object, and a state
that restricts requests is a `Gate` that the request loop asks. So a check cannot be forgotten, and a client
without such a state pays nothing for it.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING, ClassVar, TypeAlias

from ironkv.errors import ReplyError
from ironkv.state.commands.table import Args, Command

if TYPE_CHECKING:
    from ironkv.server.client import Client

Executor: TypeAlias = Callable[["Client", Command, Args], bool]
"""Runs a request that has passed the gates.

It returns False if the request must wait. It then stays first in the client's queue, and passes the gates
again when the client is resumed. A client that is not suspended resumes when it is owed no more replies.
"""

Verdict: TypeAlias = Command | ReplyError | Executor | None
"""Decision of a gate.

    Command      The request passes. Later gates and the step get this command, normally the same one.
    ReplyError   The request is refused.
    Executor     This executor runs the request, and no further gate sees it.
    None         The client waits until `Clients.release` is called for this gate.
"""


class State:
    """State of one client (`Client.enter`). Its methods do nothing until they are overridden."""

    __slots__ = ()

    listens: ClassVar[bool] = False
    """Whether the client waits for messages. It may then be idle, and must keep up with them."""
    survives_reset: ClassVar[bool] = False
    """Whether it outlasts the command RESET."""
    is_proxy: ClassVar[bool] = False
    """Whether the client is a proxy, which sends a refused request to the leader (`Client.is_proxied`)."""

    @property
    def flags(self) -> str:
        """Letters for the field `flags` of CLIENT LIST."""
        return ""

    @property
    def fields(self) -> dict[str, int]:
        """Values for other fields of CLIENT LIST, by name."""
        return {}

    @property
    def memory(self) -> int:
        """Approximate bytes of the requests and names that it holds."""
        return 0

    def on_leave(self, client: Client) -> None:
        """Handle the end of the state, which a disconnection also causes."""

    def on_end_of_input(self, client: Client) -> None:
        """Handle a client that sends no more, but may still read."""

    def before_error(self, client: Client, error: ReplyError) -> None:
        """Handle an error that is about to be appended to the client's output as a whole reply."""

    def on_drain(self, client: Client) -> None:
        """Handle a slow client that has read its replies."""


class Gate(State):
    """State that sees each request before it runs. `Clients.close_gate` puts all clients behind one."""

    __slots__ = ()

    blocks: ClassVar[bool] = False
    """Whether CLIENT LIST and INFO show a client that waits here as blocked."""
    remembers: ClassVar[bool] = False
    """Whether a request that it has seen changes its later decisions. The shortcut must not try it then."""

    @abstractmethod
    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        """Decide about a valid request. It may be asked again for the same one, so it only decides."""
