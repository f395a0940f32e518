"""Celery: a list of messages for each priority. What workers hold, of all queues, is in the hash `unacked`.

A worker holds a job from its fetch until it starts, or with `task_acks_late` until it ends. A job with a
countdown waits in the worker, too.
"""

from collections.abc import Iterator
from functools import cache, partial
from operator import attrgetter
from typing import Any

from ironkv.modules.queues.state.jobs import payloads
from ironkv.modules.queues.state.jobs.job import JobRemoval, ListedJob, NotRemovable
from ironkv.modules.queues.state.jobs.payloads import TEXT_MAX, decoded, line, record
from ironkv.modules.queues.state.jobs.reader import KeyReader, QueueEntry
from ironkv.modules.queues.state.libraries.celery import BINDING, is_routed, lists_of, routes_to
from ironkv.modules.queues.state.view import Place


def _body_of(message: dict[Any, Any]) -> bytes:
    body = payloads.from_base64(message.get("body"))
    return payloads.inflated(body) if record(message.get("headers")).get("compression") else body


def job_of(message: Any) -> ListedJob | None:
    """Return the job in a decoded message of kombu, or None if this is no such message."""
    message = record(message)
    properties = record(message.get("properties"))
    if "delivery_tag" not in properties:
        return None
    headers = record(message.get("headers"))
    if "argsrepr" in headers:  # the application may have hidden secrets there, so the body is not shown
        keywords = line(headers.get("kwargsrepr"), TEXT_MAX)
        arguments = line(headers["argsrepr"], TEXT_MAX)
        arguments = line(f"{arguments} {keywords}", TEXT_MAX) if keywords not in ("", "{}") else arguments
    else:
        body = _body_of(message)
        match decoded(body):
            case [list() | tuple() as args, kwargs, _] if "task" in headers:
                arguments = payloads.call_text(args, kwargs)
            case value if "task" in record(value):  # protocol 1
                headers = record(value)
                arguments = payloads.call_text(headers.get("args"), headers.get("kwargs"))
            case _:
                arguments = payloads.raw(body)
    notes = []
    if type(priority := properties.get("priority")) is int and 0 < priority < 256:
        notes.append(f"priority {priority}")
    if type(retries := headers.get("retries")) is int and 0 < retries < 1 << 32:
        notes.append(f"retry {retries}")
    return ListedJob(
        line(headers.get("id") or properties["delivery_tag"]),
        line(headers.get("task")),
        arguments,
        due_ms=payloads.iso_ms(headers.get("eta")),
        note=", ".join(notes),
    )


def waiting(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    for key in lists_of(place):
        for entry in reader.elements(key, "right"):
            job = job_of(decoded(entry.value)) or ListedJob(arguments=payloads.raw(entry.value))
            job.entry = entry
            job.plan_removal = _removal
            yield job


def _removal(entry: QueueEntry) -> JobRemoval:
    message = record(decoded(entry.value))
    headers = record(message.get("headers"))
    match decoded(_body_of(message)):
        case [_, _, workflow] if record(workflow).get("chain"):
            reason = "this job carries the later jobs of its chain"
        case _ if headers.get("group"):
            reason = "this job is part of a group or a chord, which would wait for ever"
        case _:
            return JobRemoval(entry)
    raise NotRemovable(f"{reason}: use `celery control revoke`")


def _leads_here(reader: KeyReader, place: Place, exchange: str, routing_key: str) -> bool:
    """Return whether kombu delivers a message with this address to the queue."""
    routed = routing_key.encode("utf-8", "replace")
    if not exchange:
        return routed == place.name
    bindings = reader.members(place.prefix + BINDING + exchange.encode("utf-8", "replace"))
    return is_routed(routed, routes_to(place, bindings))


def _held(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    leads_here = cache(partial(_leads_here, reader, place))
    tags = reader.elements(place.prefix + b"unacked_index", "min")
    for tag, data in reader.with_values(tags, place.prefix + b"unacked"):
        match decoded(data):
            case [message, str(exchange), str(routing_key)] if leads_here(exchange, routing_key):
                job = job_of(message) or ListedJob(line(tag.value), arguments=payloads.raw(data))
                job.since_ms = payloads.unix_ms(tag.score, 1000)
                yield job


def running(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    return (job for job in _held(reader, place) if (job.due_ms or 0) <= reader.now_ms)


def delayed(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    jobs = (job for job in _held(reader, place) if (job.due_ms or 0) > reader.now_ms)
    return iter(sorted(jobs, key=attrgetter("due_ms")))
