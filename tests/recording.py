"""Recorded answers of Redis, with which the tests of commands run on a machine without Redis.

By default, the answers come from `tests/recordings`: no socket is opened and no process is started. A real
Redis answers instead

- with IRONKV_LIVE_REDIS=1, and in the profile `full`, which has other examples;
- with IRONKV_LIVE_REDIS=record, which `tools/record` sets to replace the recordings;
- in a test with the mark `system`, `smoke`, `speed` or `nightly`.

A recording has all requests of one test in order, each with its answer and the time of the answer. So random
answers repeat, and `now_ms` lets IronKV compute a time to live at the same moment as Redis did. A test fails
if it sends another request, or omits one.

A recording also has the examples that hypothesis drew, and they are used instead of new ones. Hypothesis
draws constants from all source files, so even with a fixed seed, any change of the project would change the
requests.

PYTEST_DONT_REWRITE lets `tests/conftest.py` import this module before pytest loads it as a plugin.
"""

import copy
import functools
import hashlib
import inspect
import io
import lzma
import os
import pickle
import time
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Any, NoReturn

import msgpack
import pytest
from hypothesis import Phase, example, given, note, settings
from hypothesis import strategies as st

from tests.profiles import PROFILE
from tests.state.commands.strategies.common import Later

RECORDS = os.environ.get("IRONKV_LIVE_REDIS") == "record"
LIVE = RECORDS or os.environ.get("IRONKV_LIVE_REDIS") == "1" or PROFILE == "full"
"""Whether all tests ask a real Redis."""
LIVE_MARKS = ("system", "smoke", "speed", "nightly")
TESTS = Path(__file__).parent
RECORDINGS = TESTS / "recordings"
STRATEGIES = TESTS / "state/commands/strategies"
REQUEST_MAX = 200
"""Maximum bytes of a request that are stored. A digest stands for the rest."""


# -- the files


class _DataUnpickler(pickle.Unpickler):
    """A reader of plain data. Nobody can review a recording, so a recording must not be able to run code."""

    def find_class(self, module: str, name: str) -> type:
        for allowed in (Later, msgpack.ExtType):
            if (module, name) == (allowed.__module__, allowed.__name__):
                return allowed
        raise pickle.UnpicklingError(f"a recording cannot hold {module}.{name}")


def _pack(value: Any) -> bytes:
    return pickle.dumps(value, protocol=5)


def _unpack(data: bytes) -> Any:
    return _DataUnpickler(io.BytesIO(data)).load()


def _path_of(test_file: Path) -> Path:
    return (RECORDINGS / test_file.relative_to(TESTS)).with_suffix(".xz")


@functools.lru_cache(4)
def _load(test_file: Path) -> dict[str, bytes]:
    """Return the packed recordings of a file of tests, by the names of the tests."""
    path = _path_of(test_file)
    return _unpack(lzma.decompress(path.read_bytes())) if path.exists() else {}


def _name_of(item: pytest.Item) -> str:
    """Return a digest of a test's name, which may contain long parameters."""
    return hashlib.sha256(item.name.encode()).hexdigest()[:12]


def _source_digest(function: Callable[..., Any]) -> bytes:
    """Return a digest of the code that draws a test's examples: its decorators and the shared strategies."""
    decorators = inspect.getsource(function).partition("def ")[0]
    lines = [line for line in decorators.splitlines() if not line.startswith("@pytest.mark.")]
    lines += [path.read_text() for path in sorted(STRATEGIES.glob("*.py"))]
    return hashlib.sha256("".join(lines).encode()).digest()[:8]


# -- the recording of one test


class Recorder:
    """Notes what a test asks a real Redis."""

    def __init__(self) -> None:
        self.source = b""
        self.examples: list[dict[str, Any]] = []
        self.exchanges: list[list[Any]] = []
        """Request, answer, and milliseconds since the previous answer."""
        self._answered_ms = 0

    def now_ms(self) -> int:
        return self._answered_ms or _real_ms()

    def exchange[T](self, request: bytes, perform: Callable[[], T]) -> T:
        answer = perform()
        now_ms = _real_ms()
        self.exchanges.append([request, answer, now_ms - self._answered_ms])
        self._answered_ms = now_ms
        return answer

    def packed(self) -> bytes:
        return _pack([self.source, self.examples, self.exchanges])

    def noting(self, test: Callable[..., None], fixtures: dict[str, Any]) -> Callable[..., None]:
        """Return a replacement for the body of a test, which notes each example."""

        @functools.wraps(test)
        def run(**arguments: Any) -> None:
            drawn = copy.deepcopy({name: value for name, value in arguments.items() if name not in fixtures})
            before = len(self.exchanges), self._answered_ms
            try:
                test(**arguments)
            except BaseException:  # for example, `assume` has rejected the example
                del self.exchanges[before[0] :]
                self._answered_ms = before[1]
                raise
            self.examples.append(drawn)

        return run


class Player:
    """Gives a test the recorded answers."""

    def __init__(self, test_file: Path, packed: bytes | None) -> None:
        self._test_file = test_file
        self.source, self.examples, self._exchanges = _unpack(packed) if packed else (b"", [], [])
        self._used = 0
        self._answered_ms = 0

    def now_ms(self) -> int:
        if not self._exchanges:
            return _real_ms()
        return self._answered_ms or self._exchanges[0][2]

    def exchange[T](self, request: bytes, perform: Callable[[], T]) -> T:
        if self._used == len(self._exchanges):
            self.fail(f"no answer of Redis is recorded for {request!r}")
        recorded, answer, later_ms = self._exchanges[self._used]
        if request != recorded:
            self.fail(f"the test sends {request!r} to Redis, but the recording has {recorded!r}")
        self._used += 1
        self._answered_ms += later_ms
        return answer

    def check_all_used(self) -> None:
        if self._used < len(self._exchanges):
            self.fail(f"the test no longer sends {self._exchanges[self._used][0]!r} to Redis")

    def fail(self, why: str) -> NoReturn:
        file = self._test_file.relative_to(TESTS.parent)
        pytest.fail(f"{why}.\nIf the test is new or has changed, record it: tools/record {file}")


_current: Recorder | Player | None = None
_recorded: dict[Path, dict[str, bytes]] = {}
"""New recordings, by file of tests and name of the test."""
_failed: set[Path] = set()
"""Files in which a test has failed."""


def _real_ms() -> int:
    return time.time_ns() // 1_000_000


def exchange[T](request: bytes, perform: Callable[[], T]) -> T:
    """Return what Redis answers. `perform` talks to a real Redis, and `request` describes what it sends."""
    if _current is None:
        return perform()
    if len(request) > REQUEST_MAX:
        request = request[:REQUEST_MAX] + hashlib.sha256(request).digest()[:6]
    return _current.exchange(request, perform)


def now_ms() -> int:
    """Return the wall clock time of Redis: with a recording, that of the latest answer."""
    return _real_ms() if _current is None else _current.now_ms()


def asks_real_redis(item: pytest.Item) -> bool:
    """Return whether a real Redis may stand in for the recording of a test in this run."""
    return RECORDS or (LIVE and _path_of(item.path).exists())


# -- hooks of pytest


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    global _current
    if item.path.is_relative_to(TESTS) and not any(map(item.get_closest_marker, LIVE_MARKS)):
        if RECORDS:
            _current = Recorder()
        elif not LIVE:
            _current = Player(item.path, _load(item.path).get(_name_of(item)))
    try:
        return (yield)
    finally:
        if isinstance(_current, Recorder):
            of_file = _recorded.setdefault(item.path, {})
            if _current.exchanges:
                of_file[_name_of(item)] = _current.packed()
        _current = None


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a test of hypothesis so that its examples are recorded, or with the recorded examples."""
    handle = getattr(pyfuncitem.obj, "hypothesis", None)
    if handle is None or _current is None:
        return None
    body = handle.inner_test
    fixtures = {name: pyfuncitem.funcargs[name] for name in inspect.signature(pyfuncitem.obj).parameters}
    if isinstance(_current, Recorder):
        _current.source = _source_digest(body)
        handle.inner_test = _current.noting(body, fixtures)
        try:
            pyfuncitem.obj(**fixtures)
        finally:
            handle.inner_test = body
        return True
    if not _current.examples:
        return None
    if _current.source != _source_digest(body):
        _current.fail("the recorded examples were drawn by another version of the test or its strategies")
    for drawn in _current.examples:
        _run_example(body, fixtures, drawn)
    return True


@settings(phases=[Phase.explicit], deadline=None)
@example(_=None)
@given(_=st.none())
def _run_example(body: Callable[..., None], fixtures: dict[str, Any], drawn: dict[str, Any], _: None) -> None:
    """Run the body of a test once, below hypothesis, so that `note` works."""
    try:
        body(**fixtures, **drawn)
    except BaseException:
        note(f"Recorded example: {drawn!r}")
        raise


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None]:
    yield
    if isinstance(_current, Player):
        _current.check_all_used()


def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> None:
    if call.excinfo is not None and not call.excinfo.errisinstance(pytest.skip.Exception):
        _failed.add(item.path)


def pytest_sessionfinish(exitstatus: int) -> None:
    """Save the new recordings. A file in which a test has failed keeps its old recording."""
    if exitstatus == pytest.ExitCode.INTERRUPTED:
        return
    for test_file, recordings in _recorded.items():
        if test_file in _failed:
            continue
        path = _path_of(test_file)
        if recordings:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(lzma.compress(_pack(recordings)))
        else:
            path.unlink(missing_ok=True)
