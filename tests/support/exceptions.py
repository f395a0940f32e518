"""Exceptions at any place of a node's code, as a bug or a lack of memory would raise them."""

import contextlib
import inspect
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import FrameType
from typing import Any, Final
from unittest import mock

import ironkv
from ironkv.server import loop
from ironkv.state.commands.table import Args, Command

PACKAGE: Final = str(Path(ironkv.__file__).parent)
TESTS: Final = str(Path(__file__).parents[1])
HANDING_OVER: Final = frozenset({
    "Group.submit", "Group.submit_item", "Group.defer", "Client.answer", "Client.answer_encoded",
    "Client.reply", "Client.refuse", "Client.suspend", "Client.wait_for", "Client.turn", "Client.put_back",
    "RemoteConnection.answer",
})  # fmt: skip
"""Functions by which a request is submitted, answered or left to wait. No exception is planted from there."""
SPARED: Final = HANDING_OVER | {
    "RequestLoop.run", "Runner._result", "Reads.execute", "Applier.apply", "Proposals.propose",
    "Scheduler.report",
}  # fmt: skip
"""Functions within which background work raises no planted exception.

An exception there would become the error reply of some request, which is the subject of marked requests.
"""


class Planted(Exception):
    """Exception that a test has raised on purpose."""


class PlantedMemoryError(Planted, MemoryError):
    """Lack of memory that a test has raised on purpose."""


class Unexpected(BaseException):
    """Internal error of a node that no test has planted. A BaseException, so that the node passes it on."""


def never_fails(work: object, error: Exception) -> None:
    """Stand in for `Scheduler.report` where no failure is expected."""
    raise Unexpected(f"{work} has raised {error!r}") from error


class Countdown:
    """Raises an exception in place of a later call of one of IronKV's functions."""

    def __init__(self, calls: int, error: Planted) -> None:
        """Let so many calls pass first."""
        self._left = calls
        self._error = error
        self._caller: FrameType | None = None
        self.raised_in = ""
        """Name of the function that has raised the exception; empty if none has."""

    def start(self, caller: FrameType) -> None:
        """Count calls until `caller` returns, or calls one of `HANDING_OVER`."""
        self._caller = caller
        sys.setprofile(self._notice)

    def _notice(self, frame: FrameType, event: str, _: Any) -> None:
        code = frame.f_code
        if event == "return" and frame is self._caller:
            sys.setprofile(None)
        elif event == "call" and code.co_filename.startswith(PACKAGE):
            if code.co_qualname in HANDING_OVER:
                sys.setprofile(None)
            elif self._left > 0:
                self._left -= 1
            elif code.co_name != "<genexpr>":  # closing a generator is a call, too, and ignores exceptions
                self.raised_in = code.co_qualname
                raise self._error  # this also ends the profiling


class ExecutorCountdown(Countdown):
    """Countdown that goes on after the request was handed over, until the loop takes the next request."""

    def __init__(self, calls: int, error: Planted) -> None:
        super().__init__(calls, error)
        self._spared: FrameType | None = None

    def _notice(self, frame: FrameType, event: str, argument: Any) -> None:
        name = frame.f_code.co_qualname
        if self._spared is not None:
            if event == "return" and frame is self._spared:
                self._spared = None
        elif event == "call" and name in HANDING_OVER and frame.f_back is not self._caller:
            self._spared = frame
        else:
            super()._notice(frame, event, argument)


class BackgroundCountdown(Countdown):
    """Countdown for a timer or a periodic job, which may fail anywhere but inside the calls of `SPARED`.

    A function of the tests that the node calls is spared, too, because it belongs to the simulated world.
    """

    def __init__(self, calls: int, error: Planted) -> None:
        super().__init__(calls, error)
        self._spared: FrameType | None = None

    def _notice(self, frame: FrameType, event: str, _: Any) -> None:
        code = frame.f_code
        if event == "return" and frame is self._caller:
            sys.setprofile(None)
        elif self._spared is not None:
            if event == "return" and frame is self._spared:
                self._spared = None
        elif event == "call" and code.co_filename.startswith(PACKAGE):
            # The caller of `Runner._result` turns even an exception at its entry into the script's reply.
            may_raise = not code.co_flags & inspect.CO_GENERATOR and code.co_qualname != "Runner._result"
            if self._left <= 0 and may_raise:
                self.raised_in = code.co_qualname
                raise self._error
            self._left -= 1
            if code.co_qualname in SPARED:
                self._spared = frame
        elif event == "call" and code.co_filename.startswith(TESTS) and frame.f_back is not self._caller:
            self._spared = frame


@contextlib.contextmanager
def no_countdown() -> Iterator[None]:
    """Suspend the running countdown, if there is one."""
    notice = sys.getprofile()
    sys.setprofile(None)
    try:
        yield
    finally:
        sys.setprofile(notice)


def marked(name: bytes) -> bytes:
    """Return a spelling of a command's name that only requests for `raising_in_marked_requests` have."""
    return name[:1].lower() + name[1:].upper()


@contextlib.contextmanager
def raising_in_marked_requests(
    countdown: Callable[[], Countdown | None], *, also_ahead: bool = False
) -> Iterator[None]:
    """Start a countdown whenever a request loop takes a marked request, on any node.

    `also_ahead` includes `RequestLoop.preview`. A follower may add a whole transaction to the request group
    of an earlier write, and no request loop then takes its EXEC.
    """
    find = loop.find

    def find_and_start(args: Args) -> Command:
        command = find(args)  # the loop calls this for each name that is neither upper nor lower case
        caller = sys._getframe(1)
        is_its_turn = caller.f_code.co_name == "run"  # otherwise the step of an earlier request looks ahead
        is_its_turn |= also_ahead and caller.f_code.co_name == "preview"
        if is_its_turn and args[0] == marked(args[0]) and (chosen := countdown()) is not None:
            chosen.start(caller)
        return command

    with mock.patch.object(loop, "find", find_and_start):
        yield


def raising(job: Callable[[], None], countdown: Callable[[], Countdown | None]) -> Callable[[], None]:
    """Return a periodic job that starts a countdown each time that it runs."""

    def run() -> None:
        if (chosen := countdown()) is not None:
            chosen.start(sys._getframe())
        job()

    return run
