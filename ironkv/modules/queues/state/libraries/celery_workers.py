"""Finds the jobs that killed workers of Celery have left in `unacked`.

A job in `unacked` names no worker, and nobody renews it. But each worker adds a binding for its remote
control to a set, and subscribes to a pattern for as long as it takes jobs:

    the worker                        its binding   its subscription
    is idle or busy                   exists        exists
    finishes its jobs after SIGTERM   is gone       is gone
    was killed                        exists        is gone

So a missing subscription alone proves nothing. Neither does a *leftover*, which is a binding without a
subscription, because it may be weeks old. The proof is that no worker subscribes, and that the leftovers have
grown since a worker last did so, or since `unacked` was last empty.
"""

import re
from collections import Counter
from contextlib import suppress
from functools import cache
from typing import Final

import msgspec

from ironkv.modules.queues.state.jobs import payloads
from ironkv.modules.queues.state.libraries.celery import BINDING, HEADERS_BYTES, is_routed, routes_to
from ironkv.modules.queues.state.libraries.common import MIXED_MAX
from ironkv.modules.queues.state.view import EDGE_BYTES, EVERY_HOLDER, Place, Sample, View

PATTERNS_MAX: Final = 2_000
"""Maximum patterns of the cluster's subscribers among which the workers are searched."""
_CONTROL: Final = b"celery.pidbox"
_usual_pattern: Final = re.compile(rb"(.*)/(\d+)\.celery\.pidbox", re.DOTALL).fullmatch
_find_eta: Final = re.compile(rb'"eta": ?"([\w:.+-]+)"').search


def add_abandoned(view: View, place: Place, sample: Sample, leftovers: int) -> int:
    """Count the held jobs as waiting if the last worker was killed. Get and return the old leftovers."""
    workers = view.shared(_subscribed_workers, place.prefix)
    sample.may_run_job = bool(workers or sample.idle)  # by default, a job is acknowledged before it runs
    if workers is None:
        return leftovers
    bindings = view.length(place.prefix + BINDING + _CONTROL, b"set")
    if workers or not view.has(place.prefix + b"unacked"):  # a live worker takes back the jobs of all queues
        return max(bindings - workers, 0)
    if bindings <= leftovers or sample.idle:
        return min(bindings, leftovers)

    @cache
    def routes(exchange: str) -> list[tuple[bytes, bytes]]:
        return routes_to(place, view.members(place.prefix + BINDING + exchange.encode()))

    abandoned = sum(
        jobs
        for (exchange, key), jobs in view.shared(_due_jobs, place.prefix).items()
        if (is_routed(key.encode(), routes(exchange)) if exchange else key.encode() == place.name)
    )
    if abandoned:
        sample.waiting = (sample.waiting or 0) + abandoned
        sample.heads = *(sample.heads or ()), 1  # only a worker can move these jobs
        sample.dead_holders = [EVERY_HOLDER]
    return leftovers


def _subscribed_workers(view: View, prefix: bytes) -> int | None:
    """Return the number of an application's workers that listen to remote control, or None if unknown."""
    if view.patterns is None or len(view.patterns) > PATTERNS_MAX:
        return None
    workers = 0
    for pattern, subscribers in view.patterns.items():
        if pattern.startswith(prefix) and pattern.endswith(_CONTROL):
            usual = _usual_pattern(pattern)  # with the option `fanout_prefix`, a pattern names no database
            if usual is None or usual.groups() == (prefix, b"%d" % view.database.index):
                workers += len(subscribers)
    return workers


def _due_jobs(view: View, prefix: bytes) -> Counter[tuple[str, str]]:
    """Count those of the oldest and the newest held jobs that are due, by exchange and routing key."""
    messages = view.fields(prefix + b"unacked")
    _, oldest = view.next_jobs(prefix + b"unacked_index", "min", MIXED_MAX // 2)
    _, newest = view.next_jobs(prefix + b"unacked_index", "max", MIXED_MAX // 2)
    jobs: Counter[tuple[str, str]] = Counter()
    for tag in dict.fromkeys(oldest + newest):
        ending = (messages.get(tag) or b"")[-HEADERS_BYTES:]
        if (eta := _find_eta(ending)) and (payloads.iso_ms(eta[1]) or 0) > view.now_ms:
            continue
        address = b"[" + ending[-EDGE_BYTES:].rpartition(b"}, ")[2]  # it follows the message
        with suppress(ValueError, msgspec.DecodeError):
            jobs[msgspec.json.decode(address, type=tuple[str, str])] += 1
    return jobs
