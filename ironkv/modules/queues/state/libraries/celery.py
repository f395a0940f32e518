"""Celery: a list for each priority. Taken jobs of all queues are in `unacked`, whether they run or not."""

import re
from collections.abc import Collection, Iterable, Iterator
from fnmatch import fnmatchcase
from typing import Final

from ironkv.modules.queues.state.claims import (
    FINISH,
    OWN,
    PUSHES,
    SCRIPT,
    WORK,
    JobClaim,
    JobRole,
    QueueWrite,
)
from ironkv.modules.queues.state.libraries.common import WORKERS_MAX
from ironkv.modules.queues.state.view import EDGE_BYTES, Place, Sample, View, fingerprint
from ironkv.resp.replies import NULL_ARRAY

BINDING: Final = b"_kombu.binding."
SEPARATOR: Final = b"\x06\x16"
"""The default of kombu's option `sep`."""


_find_direct_binding: Final = re.compile(rb"(.+?)(\W{1,4}?)\2\1", re.DOTALL).fullmatch
"""Matches the usual binding with any separator: the queue's name, an empty pattern, and the name again."""
_is_of_kombu: Final = re.compile(rb"\.pidbox$|^celeryev$").search
"""Matches the exchanges for remote control, for its replies, and for events."""
_has_id: Final = re.compile(rb"[0-9a-f]{8}-[0-9a-f]{4}-").search
BINDING_MAX: Final = 1_024


def find(view: View, key: bytes) -> Iterator[Place | None]:
    prefix, _, exchange = key.partition(BINDING)
    if _is_of_kombu(exchange):
        return
    for binding in view.members(key):
        yield None
        if len(binding) > BINDING_MAX:
            continue
        if SEPARATOR not in binding and (direct := _find_direct_binding(binding)):
            name, separator = direct.groups()
        else:
            separator = SEPARATOR if SEPARATOR in binding else b":"
            parts = binding.split(separator, 2)  # routing key, pattern and queue
            name = parts[2] if len(parts) == 3 else b""
        place = Place("Celery", view.database.index, name, prefix, separator)
        # Each process that receives broadcasts leaves a binding with an id behind, whose list stays empty.
        if name and (not _has_id(name) or any(map(view.has, lists_of(place)))):
            yield place


def routes_to(place: Place, bindings: Iterable[bytes]) -> list[tuple[bytes, bytes]]:
    """Return the routing key and the pattern of those bindings of an exchange that lead to this queue."""
    parts = (each.split(place.detail or SEPARATOR, 2) for each in bindings)
    return [(each[0], each[1]) for each in parts if each[2:] == [place.name]]


def is_routed(routing_key: bytes, routes: Iterable[tuple[bytes, bytes]]) -> bool:
    """Return whether kombu delivers a message with this routing key on one of these routes."""
    return any(
        bound == routing_key or (pattern and _is_topic(routing_key, bound)) for bound, pattern in routes
    )


def _is_topic(routed: bytes, bound: bytes) -> bool:
    # The binding has a regular expression, too, but matching that could take any time.
    return len(bound) + len(routed) < 1_000 and fnmatchcase(routed, bound.replace(b"#", b"*"))


def _last_taken_by_celery(view: View, prefix: bytes) -> dict[bytes, int]:
    """Return the fingerprint of the newest unacknowledged job of each routing key."""
    messages = view.fields(prefix + b"unacked")
    _, tags = view.next_jobs(prefix + b"unacked_index", "max", WORKERS_MAX)
    endings = {tag: (messages.get(tag) or b"")[-EDGE_BYTES:].rsplit(b'"', 2) for tag in reversed(tags)}
    return {parts[1]: fingerprint([tag]) for tag, parts in endings.items() if len(parts) == 3}


def sample(view: View, place: Place) -> Sample | None:
    keys = lists_of(place)
    first = keys[0]
    lists = [view.next_jobs(key, "right") for key in keys]
    filled = [key for key, (length, _) in zip(keys, lists, strict=True) if length]
    sample = Sample(
        filled[0] if filled else first,
        "right",
        waiting=sum(length for length, _ in lists),
        heads=tuple(fingerprint(jobs) for _, jobs in lists),
        idle=view.blocked(first),
    )
    if filled:
        sample.job_bytes = view.bytes_each(filled[0])
        # Workers that only ever get to the urgent jobs empty that list between two samples.
        sample.last_taken = view.shared(_last_taken_by_celery, place.prefix).get(place.name, 0)
    return sample


# -- requests

HEADERS_BYTES: Final = 16_384
"""Bytes at the end of a message in which its headers are searched. They follow the body."""
_is_again: Final = re.compile(rb'"retries": ?[1-9]|"redelivered": ?true').search
_find_parent: Final = re.compile(rb'"parent_id": ?(null)?').search
_find_routing_key: Final = re.compile(rb'"routing_key": ?"([^"]*)"').search
_is_own: Final = re.compile(rb"_kombu\.|celery-task(?:set)?-|unacked_[a-z]+$|\x06\x16\D").search
"""Matches the other keys of kombu and Celery, which have no common prefix."""
_PRIORITY: Final = re.compile(rb"(.*?)(\x06\x16|:)\d", re.DOTALL)


def claim(view: View, write: QueueWrite) -> JobClaim | None:
    key = write.key
    if write.name in PUSHES and _is_message(write.args[-1]):
        headers = write.args[-1][-HEADERS_BYTES:]
        if _is_again(headers) or b".pidbox" in key:
            return OWN
        if (parent := _find_parent(headers)) is None:  # of protocol 1, or of kombu alone
            role = JobRole.NEW_OR_ADDED
        else:
            role = JobRole.NEW if parent[1] else JobRole.ADDED
        return JobClaim(role, _place_of(view, key, headers))
    is_script = write.name == SCRIPT and key.endswith(b"unacked") and write.keys[1:2] == [key + b"_index"]
    # A script that takes a job gets a time and one flag for each queue. One that puts a job back has the job.
    if write.name in (b"BRPOP", b"RPOP") or (is_script and write.args[-1] in (b"0", b"1")):
        for each in write.keys:
            if jobs := view.next_jobs(each, "right")[1]:
                if b".pidbox" in each or not _is_message(jobs[0]):
                    break
                place = _place_of(view, each, jobs[0][-HEADERS_BYTES:])
                nothing = NULL_ARRAY if write.name == b"BRPOP" else None
                return JobClaim(JobRole.FETCH, place, nothing, job_bytes=len(jobs[0]))
    if is_script or key.endswith((b"unacked_index", b"unacked_mutex")):
        return WORK
    if key.endswith(b"unacked"):  # other applications have keys of that name, too
        is_reserved = write.name == b"HSET" and write.args[-1].startswith(b"[{")
        return WORK if is_reserved else FINISH if write.name == b"HDEL" else None
    if b"celery-task-meta-" in key:  # the result comes before the worker's next job, and its HDEL may not
        return FINISH
    is_token = write.name == b"LPUSH" and key.endswith(b"wake") and write.args[2:] == [b"1"]
    return OWN if is_token or _is_own(key) else None


def _is_message(value: bytes) -> bool:
    return value.startswith(b'{"body":') and b'"delivery_tag":' in value[-HEADERS_BYTES:]


def _place_of(view: View, key: bytes, headers: bytes) -> Place:
    """Return the queue to which a list belongs. A prefix of the application becomes a part of its name."""
    routing = _find_routing_key(headers)
    if (found := _PRIORITY.fullmatch(key)) and not (routing and routing[1] and key.endswith(routing[1])):
        return Place("Celery", view.database.index, found[1], detail=found[2])
    separator = SEPARATOR
    if any(view.has(b"%b:%d" % (key, priority)) for priority in range(1, 10)):
        separator = b":"
    return Place("Celery", view.database.index, key, detail=separator)


def backlog(view: View, place: Place) -> int:
    return sum(view.bytes_of(key) for key in lists_of(place) if view.stored(key, b"list"))


def lists_of(place: Place) -> list[bytes]:
    """Return the keys of a queue's lists, the most urgent first."""
    first = place.prefix + place.name
    separators = dict.fromkeys((place.detail, SEPARATOR))  # jobs may be left from before a change of `sep`
    return [first, *(b"%b%b%d" % (first, each, priority) for priority in range(1, 10) for each in separators)]


def without_repeats(places: Collection[Place]) -> list[Place]:
    """Return the queues once each. After a change of `sep`, the binding with the default one stays."""
    changed = (each for each in places if each.kind == "Celery" and each.detail != SEPARATOR)
    repeats = {each._replace(detail=SEPARATOR) for each in changed}
    return [each for each in places if each not in repeats]
