"""The checks of the ordinary month notice errors, lost jobs and keys that go early. No server runs here."""

import contextlib
import math
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any
from unittest import mock

import pytest

from ironkv.system import clock
from tests.long_run.applications import DriftingCache, Sessions
from tests.long_run.clients import InDoubt
from tests.long_run.clocks import STEP_S, Clocks
from tests.long_run.doctor import names_only_the_backlogs
from tests.long_run.queues import (
    LIBRARIES,
    LOST_AFTER_S,
    REPEAT_WITHIN_S,
    JobLedger,
    JobQueue,
)
from tests.long_run.recording import Recorder
from tests.sim.checks import Violation

BULLMQ, RQ, CELERY, *_ = LIBRARIES
BUSY = "ResponseError: BUSY Redis is busy running a script. You can only call SCRIPT KILL"
EXPIRED_LOCK = "Error: Missing lock for job 7. moveToFinished"


@pytest.fixture
def recorder(tmp_path: Path) -> Recorder:
    return Recorder(tmp_path)


@pytest.mark.parametrize(
    ("error", "violations"),
    [
        (BUSY, 1),
        ("CLUSTERDOWN no leader", 1),
        ("OOM command not allowed", 1),
        ("Timeout reading from socket", 1),
    ],
)
def test_the_month_allows_no_error(recorder: Recorder, error: str, violations: int) -> None:
    with recorder.strict():
        recorder.error("a client", error)
    recorder.error("a client", error)
    assert recorder.violations == violations


@pytest.mark.parametrize("is_busy", [False, True])
def test_a_job_that_waits_for_a_long_script_is_not_lost(recorder: Recorder, is_busy: bool) -> None:
    queue = JobQueue(RQ, "", recorder, backlog=1)
    queue.ledger = JobLedger(RQ, recorder, clock=lambda: now)
    with queue.ledger.submitting(1) as payloads:
        now = 0.0

    def sleep(seconds: float) -> None:
        nonlocal now
        now += seconds
        if now > 2 * LOST_AFTER_S:
            queue.ledger.note_done(payloads[0])

    with (
        mock.patch("tests.long_run.queues.time", sleep=sleep, monotonic=lambda: now),
        recorder.long_script() if is_busy else contextlib.nullcontext(),
    ):
        queue._drain()
    assert recorder.violations == (0 if is_busy else 1)


@pytest.mark.parametrize(
    ("library", "error", "runs", "violations"),
    [
        (RQ, "", [2, 0, 1], 0),
        (RQ, "", [0, 1], 1),
        (RQ, "", [0, 1, 1, 2], 1),
        (RQ, BUSY, [0, 1], 1),
        (RQ, "CLUSTERDOWN no leader", [0, 1], 1),
        (RQ, EXPIRED_LOCK, [0, 1, 1, 2], 1),
        (CELERY, "consumer: Connection to broker lost.", [0, 1, 1, 2], 0),
        (CELERY, "consumer: Connection to broker lost.", [0, 1], 1),
        (BULLMQ, BUSY, [0, 1, 1, 2], 1),
        (BULLMQ, EXPIRED_LOCK, [0, 1, 1, 2], 0),
        (BULLMQ, EXPIRED_LOCK, [0, 1], 1),
        (BULLMQ, "Connection is closed.", [0, 1, 1, 2], 1),
    ],
)
def test_each_job_runs_once_unless_an_error_of_redis_hits_it(
    recorder: Recorder, library: Any, error: str, runs: list[int], violations: int
) -> None:
    ledger = JobLedger(library, recorder, clock=lambda: 0)
    with ledger.submitting(3) as payloads:
        ledger.note_done(payloads[runs[0]])  # a worker can be faster than the reply to the producer
    ledger.note_error_of_worker(error)
    for number in runs[1:]:
        ledger.note_done(payloads[number])
    ledger.close_backlog()
    assert recorder.violations == violations


def test_an_error_excuses_no_job_that_is_sent_later_or_is_far_back_in_the_queue(recorder: Recorder) -> None:
    for jobs_before, jobs_after in ((1, 1), (1_000, 0)):
        ledger = JobLedger(BULLMQ, recorder, clock=lambda: 0)
        with ledger.submitting(jobs_before) as payloads:
            pass
        ledger.note_error_of_worker(EXPIRED_LOCK)
        with ledger.submitting(jobs_after) as later:
            payloads += later
        for payload in (*payloads, payloads[-1]):
            ledger.note_done(payload)
        ledger.close_backlog()
    assert recorder.violations == 2


def test_an_excuse_expires(recorder: Recorder) -> None:
    now = 0.0
    ledger = JobLedger(BULLMQ, recorder, clock=lambda: now)
    with ledger.submitting(1) as (payload,):
        ledger.note_done(payload)
    ledger.note_error_of_worker(EXPIRED_LOCK)
    now += REPEAT_WITHIN_S
    ledger.note_done(payload)
    assert recorder.violations == 1


def test_a_job_may_run_again_behind_a_backlog_but_not_long_after_it(recorder: Recorder) -> None:
    now = 0.0
    ledger = JobLedger(BULLMQ, recorder, clock=lambda: now)
    with ledger.submitting(1_000) as (first, second, *backlog):
        pass
    for payload in (first, second):
        ledger.note_done(payload)
        ledger.note_error_of_worker(EXPIRED_LOCK)
    now += 2 * REPEAT_WITHIN_S
    for payload in (*backlog, first):
        ledger.note_done(payload)
    ledger.close_backlog()
    assert recorder.violations == 0
    now += REPEAT_WITHIN_S
    ledger.note_done(second)
    assert recorder.violations == 1


def test_a_worker_must_not_exit(recorder: Recorder) -> None:
    queue = JobQueue(RQ, "", recorder, backlog=1)
    worker = mock.Mock(has_ended=True)
    with mock.patch("tests.long_run.queues.LibraryProcess", return_value=worker), queue._running_workers(1):
        queue._restart_ended_workers()
    assert recorder.violations == 1


def test_a_job_in_doubt_may_run_or_not_but_only_with_its_payload(recorder: Recorder) -> None:
    ledger = JobLedger(RQ, recorder, clock=lambda: 0)
    with contextlib.suppress(InDoubt), ledger.submitting(2) as payloads:
        raise InDoubt
    ledger.note_done(payloads[0])
    ledger.close_backlog()
    assert recorder.violations == 0
    ledger.note_done(payloads[1][:-1])
    assert recorder.violations == 1


class SessionStore:
    """Stands for connect-redis and its server, whose time can step."""

    def __init__(self, recorder: Recorder) -> None:
        self.now_s = 0.0
        self.ahead_s = 0.0
        self.clocks = Clocks()
        self._saved: dict[str, tuple[float, Any]] = {}
        self._sessions = Sessions("", recorder, self.clocks, Random(1))

    def call(self, function: str, name: str, session: Any = None) -> Any:
        if function == "save":
            self._saved[name] = self.now_s + self.ahead_s + session["seconds"], session
        deadline_s, session = self._saved[name]
        return session if self.now_s + self.ahead_s < deadline_s else None

    def run(self, seconds: int) -> None:
        for _ in range(4 * seconds):
            self.now_s += 0.25
            self._sessions.take_turn(self)


@pytest.fixture
def store(recorder: Recorder) -> Iterator[SessionStore]:
    store = SessionStore(recorder)
    with clock.injected(clock.SYSTEM._replace(boot_s=lambda: store.now_s)):
        store.run(20)
        yield store


def test_a_step_of_the_clocks_may_expire_sessions(store: SessionStore) -> None:
    store.clocks.correct()
    store.ahead_s += STEP_S
    store.run(40)


def test_a_step_that_only_the_next_leader_takes_is_reported(store: SessionStore) -> None:
    store.clocks.correct()
    store.run(5)
    store.ahead_s += STEP_S
    with pytest.raises(Violation, match="is gone"):
        store.run(40)


def test_a_session_that_stays_is_reported(store: SessionStore) -> None:
    store.ahead_s -= STEP_S
    with pytest.raises(Violation, match="has outlived"):
        store.run(40)


def test_only_a_full_cache_may_lose_keys(recorder: Recorder) -> None:
    cache = DriftingCache("", recorder, Clocks(), Random(1))
    client = mock.Mock(mget=lambda keys: [None] * len(keys), dbsize=lambda: 1)
    client.info.return_value = {"used_memory": 95, "maxmemory": 100}
    cache.take_turn(client)
    assert cache.evicted > 0
    client.info.return_value = {"used_memory": 30, "maxmemory": 100}
    with pytest.raises(Violation, match="keys have gone"):
        cache.take_turn(client)


STUCK_CELERY = {"subject": "stuck queue", "text": "the queue celery in database 1 has 100,000 jobs"}
FILLING_CELERY = {"subject": "filling queue", "text": "the backlog of jobs grows by 1 GB an hour"}


@pytest.mark.parametrize(
    ("problems", "backlogs", "is_right"),
    [
        ([], {}, True),
        ([], {"celery": 600}, True),
        ([], {"celery": 0}, False),
        ([STUCK_CELERY, FILLING_CELERY], {"celery": 0}, True),
        ([STUCK_CELERY], {"celery": 900}, False),
        ([STUCK_CELERY], {"celery": math.inf}, False),
        ([STUCK_CELERY], {"default": 600}, False),
        ([FILLING_CELERY], {}, False),
        ([{"subject": "nodes", "text": "node2 is down"}], {"celery": 900}, False),
    ],
)
def test_the_doctor_must_name_exactly_the_queues_without_workers(problems, backlogs, is_right):
    assert names_only_the_backlogs(problems, backlogs, 1_000) == is_right
