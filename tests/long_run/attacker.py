"""The connections with which an attack is sent, and what it may get as a reply.

An attack may be refused or succeed, so most replies are not compared with anything. But an attack with a
mistake would test nothing. So the requests that prepare it must succeed, and its own requests must not fail
for their syntax or their permissions.
"""

import contextlib
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from ironkv.admin.client.connection import Argument, Client, ErrorReply, InvalidReply, encode
from tests.long_run.clients import LIMIT_S, InDoubt, failure_of
from tests.sim.checks import Violation, must

USER: Final = "careless"
PASSWORD: Final = "password of the careless client"
PREFIX: Final = "careless:"
"""Prefix of the attacker's keys."""
RULES: Final = ("on", f">{PASSWORD}", f"~{PREFIX}*", "allchannels", "+@all", "-@admin")
PIPELINE_BYTES: Final = 64 << 10
SCRIPT_S: Final = 0.5
"""Seconds after which the attacker kills its script."""
MISTAKE: Final = re.compile(
    r"NOPERM|NOAUTH|ACL permissions|CROSSSLOT|unknown command|[Ss]yntax error|at position|internal error"
)
"""Words in an error that no attack may get."""

Request = Iterable[Argument]


class Attacker:
    """One connection of an attack. The methods raise NotDone or InDoubt after a fault, and Violation."""

    def __init__(
        self,
        connect: Callable[[], Client],
        kill_scripts: Callable[[], None],
        stack: contextlib.ExitStack,
        refusals: set[str],
    ) -> None:
        """Connect until `stack` closes. `refusals` gets the beginnings of the errors of `send`."""
        self._connect = connect
        self._kill_scripts = kill_scripts
        self._stack = stack
        self._refusals = refusals
        with _meeting_faults():
            self._client = stack.enter_context(connect())
        self._client.set_timeout(LIMIT_S)

    def another(self) -> Attacker:
        """Return a further connection to the same node or proxy."""
        return Attacker(self._connect, self._kill_scripts, self._stack, self._refusals)

    def close(self) -> None:
        self._client.close()

    def prepare(self, *requests: Request) -> Any:
        """Send requests that must succeed, and return the last reply."""
        reply = None
        for reply in self._replies(requests):
            if isinstance(reply, ErrorReply):
                raise failure_of([reply])
        return reply

    def send(self, *requests: Request) -> Any:
        """Send requests that may be refused, and return the last reply."""
        reply = None
        for reply in self._replies(requests):
            self._check(reply)
        return reply

    def send_and_leave(self, *requests: Request) -> None:
        """Send requests on a further connection, which the node may close for the size of the replies."""
        with contextlib.closing(self.another()) as other, contextlib.suppress(InDoubt):
            other.send(*requests)

    def run_script(self, text: str, *keys: str) -> Any:
        """Run a script, kill it unless it ends soon, and return its reply."""

        def kill(silent_s: float) -> bool:
            self._kill_scripts()
            return silent_s < LIMIT_S

        other = self.another()
        other._client.wait_while(kill, SCRIPT_S)
        with contextlib.closing(other):
            return other.send(["EVAL", text, len(keys), *keys])

    def _check(self, reply: Any) -> None:
        if not isinstance(reply, ErrorReply):
            return
        must(not MISTAKE.search(str(reply)), f"the reply is {reply}")
        failure = failure_of([reply])
        if not isinstance(failure, Violation) and reply.code not in ("OOM", "ERR", "EXECABORT"):
            raise failure
        self._refusals.add(str(reply)[:100])

    def _replies(self, requests: tuple[Request, ...]) -> Iterator[Any]:
        """Send requests in short pipelines. A node stops reading from a client whose replies pile up."""
        pipeline = bytearray()
        answered = 0
        with _meeting_faults():
            for sent, request in enumerate(requests, 1):
                pipeline += encode(request)
                if len(pipeline) >= PIPELINE_BYTES or sent == len(requests):
                    self._client.send_raw(bytes(pipeline))
                    yield from [self._client.read() for _ in range(sent - answered)]
                    pipeline.clear()
                    answered = sent


@contextlib.contextmanager
def _meeting_faults() -> Iterator[None]:
    try:
        yield
    except TimeoutError:
        raise Violation(f"a request has had no reply for {LIMIT_S:g} s") from None
    except (OSError, InvalidReply, ErrorReply) as error:
        raise failure_of([error]) from None
