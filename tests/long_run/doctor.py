"""The check that `ironkv doctor` is right: it names each problem that the run has caused, and no other."""

import json
import time
from collections.abc import Callable
from typing import Any, Final

from ironkv.admin.diagnosis.findings import WARM_UP
from ironkv.modules.queues.checks import FILLING, STUCK
from ironkv.system import clock
from ironkv.testing import Node
from tests.long_run.clients import LIMIT_S
from tests.long_run.deployment import Deployment
from tests.long_run.recording import DETAIL, Recorder

PATIENCE_S: Final = 60.0
"""Seconds within which the doctor must notice a change."""
STUCK_FROM_S: Final = 300.0
STUCK_UNTIL_S: Final = 600.0
"""Seconds without a worker after which the doctor may call a queue stuck, and after which it must."""
TRUE_OF_THE_RUN: Final = {
    "elections", "restarts",  # a month's changes of leader happen within minutes
    # The nodes share one machine with all clients, and are throttled.
    "commits", "cpu wait", "disk speed", "event loop",
    "cpu",  # the clients send as fast as they can
    "disk", "kernel", "leases", "limits",  # that machine may not be set up for production
}  # fmt: skip
"""Subjects of the problems that a healthy cluster of this run may have."""

Problems = list[dict[str, Any]]


def names_only_the_backlogs(problems: Problems, backlogs: dict[str, float], now_s: float) -> bool:
    """Return whether the problems are those that follow from `Recorder.backlogs`."""
    others = [each for each in problems if not (backlogs and each["subject"] == FILLING)]
    for queue, since_s in backlogs.items():
        start = f"the queue {queue} in "
        named = [each for each in others if each["subject"] == STUCK and each["text"].startswith(start)]
        if not named and now_s - since_s > STUCK_UNTIL_S:
            return False
        if now_s - since_s >= STUCK_FROM_S:
            others = [each for each in others if each not in named]
    return not others


class Doctor:
    """Each method waits until the doctor agrees, and records a violation if it never does."""

    def __init__(self, deployment: Deployment, recorder: Recorder) -> None:
        self._deployment = deployment
        self._recorder = recorder

    def expect_health(self) -> None:
        def is_right(problems: Problems) -> bool:
            return names_only_the_backlogs(problems, {**self._recorder.backlogs}, clock.boot_s())

        self._expect(is_right, "the cluster is healthy, and only the queues without workers are stuck")

    def expect_problem(self, subject: str, node: Node, level: str) -> None:
        def is_named(problems: Problems) -> bool:
            texts = [
                each["text"] for each in problems if (each["level"], each["subject"]) == (level, subject)
            ]
            return any(node.id in text for text in texts)

        self._expect(is_named, f"{node.id} has a problem with the subject {subject}")

    def _expect(self, is_right: Callable[[Problems], bool], truth: str) -> None:
        began = time.monotonic()
        while not is_right(problems := self._ask()):
            # A warm-up is work that takes longer on a busy machine, and an operator would wait for it.
            is_warming_up = any(each["subject"] == WARM_UP for each in problems)
            if time.monotonic() - began > (LIMIT_S if is_warming_up else PATIENCE_S):
                self._recorder.violation(f"{truth}, but the doctor reports {problems or 'nothing'}")
                return
            time.sleep(1)

    def _ask(self) -> Problems:
        findings = json.loads(self._deployment.tool("doctor", "--json", statuses=(0, 1, 2)))
        problems = [each for each in findings if each["level"] in ("warning", "error")]
        self._recorder.event(DETAIL, "the doctor", problems=problems)
        return [each for each in problems if each["subject"] not in TRUE_OF_THE_RUN]
