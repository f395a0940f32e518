"""What the Python programs share with the campaign."""

import contextlib
import functools
import os
import re
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

URL = os.environ["URL"]
REMEDY = os.environ.get("REMEDY", "")
HAS_REMEDY = bool(REMEDY)
JOB_S = float(os.environ.get("JOB_S", "0"))
FAILS_ONCE = "FAILS_ONCE" in os.environ
"""Whether each tenth job fails at its first run. The programs then retry a job after about a second."""
JOBS_WRITE = "JOBS_WRITE" in os.environ
"""Whether each job takes a lock, writes a cache entry, and returns a result for its library to store."""
RESULT_S = 3_600
"""Seconds for which results are kept with `JOBS_WRITE`. A slow drain outlasts some libraries' default."""
LONG_JOBS = int(os.environ.get("LONG_JOBS", "0"))
"""Number of jobs, from the first on, that run until the file `DONE.release` exists. Needs `JOBS_WRITE`."""
HAS_ONE_MORE_KEY = "ONE_MORE_KEY" in os.environ
"""Whether the library is patched as one_more_key.py describes."""
SETTINGS = {}
"""Names that the code from a guide defines. Empty if the program runs with its library's defaults."""
if code := os.environ.get("SETTINGS"):
    # A guide names the proxy's port that waits as 6379. Any other port is the one that fails fast.
    urls = {True: URL, False: os.environ.get("FAIL_FAST_URL", URL)}
    exec(re.sub(r"redis://127.0.0.1:(\d+)/\d+", lambda url: urls[url[1] == "6379"], code), SETTINGS)


class FirstRun(Exception):
    """The failure of a job that will succeed when it is retried."""


class Call(NamedTuple):
    """One line of the input: submit `count` jobs from `number` on, each with `size` bytes of data."""

    number: int
    kind: str = "result"
    count: int = 1
    size: int = 0

    @classmethod
    def of(cls, line: str) -> Call:
        return cls(*(int(word) if word.isdigit() else word for word in line.split()))

    @property
    def numbers(self) -> range:
        return range(self.number, self.number + self.count)

    def answer(self, word: str = "") -> None:
        """Report that the call has returned, or with a word that it is `accepted` or has `failed`."""
        os.write(1, f"{self.number} {word}".strip().encode() + b"\n")

    @contextlib.contextmanager
    def answering(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            # A traceback for each of a thousand errors would take more CPU time than the application.
            print(f"error: call {self.number}: {error!r}", file=sys.stderr)
            self.answer("failed")
        else:
            self.answer()


def payload(number: int, size: int) -> str:
    """Return the data of a job. Its beginning identifies a job that is left in the store."""
    return f"job#{number}#{os.urandom(size // 2).hex()}"


def produce(submit: Callable[[Call], None]) -> None:
    """Make each call of the input, in up to `SENDERS` threads."""

    def make(call: Call) -> None:
        with call.answering():
            submit(call)

    with ThreadPoolExecutor(int(os.environ.get("SENDERS", "1"))) as threads:
        for line in sys.stdin:
            threads.submit(make, Call.of(line))


def numbers() -> Iterator[int]:
    """Yield the number of each job, and report it as accepted when the next one is asked for."""
    for line in sys.stdin:
        yield int(line)
        print(int(line))


def has_run(number: int) -> bool:
    return str(number) in Path(os.environ["DONE"]).read_text().split()


def note(suffix: str, line: object) -> None:
    """Append a line to the file `DONE`, or with a suffix to a file such as `DONE.refused`."""
    with Path(os.environ["DONE"] + suffix).open("a") as file:
        file.write(f"{line}\n")


def record(number: int, _payload: str = "", duration_s: float = JOB_S) -> int | str:
    """Carry out a job."""
    with _writing(number) if JOBS_WRITE else contextlib.nullcontext():
        time.sleep(duration_s)
        failed = Path(f"{os.environ['DONE']}.{number}")
        if FAILS_ONCE and number % 10 == 0 and not failed.exists():
            failed.touch()
            raise FirstRun(number)
    note("", number)
    return f"result#{number}#" if JOBS_WRITE else number


@contextlib.contextmanager
def _writing(number: int) -> Iterator[None]:
    """Hold a lock around a job, and cache its outcome. Note it if a full store refuses any of that."""
    note(".began", number)
    client = _client_of_jobs()
    try:
        # A job that finds its lock taken runs all the same, so that the lock hides no second run.
        client.set(f"lock:{number}", 1, nx=True, ex=60)
        try:
            while number <= LONG_JOBS and not Path(f"{os.environ['DONE']}.release").exists():
                time.sleep(0.1)
            yield
            client.set(f"cache:{number}", os.urandom(1_000), ex=3_600)
        finally:
            client.delete(f"lock:{number}")
    except Exception as error:
        if is_refusal(error):
            note(".refused", f"{number} {error!r}")
        raise


def is_refusal(error: Exception) -> bool:
    """Return whether the store was full. redis-py turns the word OOM into the name of a class."""
    return bool(re.search(r"OutOfMemory|OOM|MISCONF", f"{type(error).__name__} {error}"))


@functools.cache
def _client_of_jobs() -> Any:
    import redis  # the programs without a library run without it

    return redis.Redis.from_url(URL)
