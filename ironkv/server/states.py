"""Client states, such as an open transaction or a subscription, and gates, which check a client's requests.

A client has no boolean flags for its states. For example, a client is in a transaction exactly as long as it
holds the transaction's `State` object.

A state that restricts requests is a `Gate`. One gate checks the permissions of a restricted user, and another
queues commands after MULTI. The request loop asks each of the client's gates about every request, and then
calls the command's *executor*, the function that runs the request. So no code path can forget a check, and a
client without gates pays nothing for them.
"""

from abc import abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING, ClassVar

from ironkv.errors import ReplyError
from ironkv.state.commands.table import Args, Command

if TYPE_CHECKING:
    from ironkv.server.client import Client

type Executor = Callable[[Client, Command, Args], bool]
"""Function that runs a request once it has passed the gates.

An executor returns False if the request must wait. The request then stays first in the client's queue, and
passes the gates again when the client resumes. Unless the executor has suspended the client, the client
resumes as soon as all earlier requests have been answered.
"""

type Verdict = Command | ReplyError | Executor | None
"""Decision of a gate about one request.

    Command      The request passes. Later gates and the executor get this command, normally the same one.
    ReplyError   The request is rejected with this error.
    Executor     This executor runs the request, and no further gate is asked.
    None         The client waits until `Clients.release` is called for this gate.
"""


class State:
    """State that a client can enter (`Client.enter`). The methods are hooks that do nothing by default."""

    __slots__ = ()

    listens: ClassVar[bool] = False
    """Whether the client waits for pushed messages. It then has no idle timeout, but an output limit."""
    survives_reset: ClassVar[bool] = False
    """Whether the client keeps this state after the command RESET."""
    is_proxy: ClassVar[bool] = False
    """Whether the client is a proxy, which resends a rejected request to the leader (`Client.is_proxied`)."""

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
        """Approximate bytes of the requests and names that this state holds."""
        return 0

    def on_leave(self, client: Client) -> None:
        """Clean up when the client leaves this state, which includes a disconnect."""

    def on_end_of_input(self, client: Client) -> None:
        """Handle a client that has half-closed the connection: it sends no more, but may still read."""

    def before_error(self, client: Client, error: ReplyError) -> None:
        """Handle an error that is about to be sent to the client as a top-level reply."""

    def on_drain(self, client: Client) -> None:
        """Handle a slow client that has now read the pending replies."""


class Gate(State):
    """State that checks each request before it runs. `Clients.close_gate` applies a gate to all clients."""

    __slots__ = ()

    blocks: ClassVar[bool] = False
    """Whether CLIENT LIST and INFO show a client that waits here as blocked."""
    remembers: ClassVar[bool] = False
    """Whether `admit` remembers requests. The shortcut must not ask such a gate speculatively."""

    @abstractmethod
    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        """Decide whether a request may run, must wait, or is rejected (see `Verdict`). Do not run it.

        The command and the number of arguments are already known to be valid. The gate may be asked about the
        same request more than once, for example after the request has had to wait.
        """
