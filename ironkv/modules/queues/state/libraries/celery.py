"""Celery: a list for each priority. Taken jobs of all queues are in `unacked`, whether they run or not."""

from collections.abc import Iterator
from typing import Final

from ironkv.modules.queues.state.libraries.common import ONE_OFF, WORKERS_MAX
from ironkv.modules.queues.state.view import EDGE_BYTES, Place, Sample, View, fingerprint

BINDING: Final = b"_kombu.binding."


def find(view: View, key: bytes) -> Iterator[Place]:
    prefix, _, exchange = key.partition(BINDING)
    if ONE_OFF.search(exchange):
        return
    for binding in view.members(key):
        separator = b"\x06\x16" if b"\x06\x16" in binding else b":"
        parts = binding.split(separator)  # routing key, pattern and queue
        if len(parts) == 3 and parts[2] and not ONE_OFF.search(parts[2]):
            yield Place("Celery", view.database.index, parts[2], prefix, separator)


def _last_taken_by_celery(view: View, prefix: bytes) -> dict[bytes, int]:
    """Return the fingerprint of the newest unacknowledged job of each routing key."""
    messages = view.fields(prefix + b"unacked")
    _, tags = view.next_jobs(prefix + b"unacked_index", "max", WORKERS_MAX)
    endings = {tag: (messages.get(tag) or b"")[-EDGE_BYTES:].rsplit(b'"', 2) for tag in reversed(tags)}
    return {parts[1]: fingerprint([tag]) for tag, parts in endings.items() if len(parts) == 3}


def sample(view: View, place: Place) -> Sample | None:
    first = place.prefix + place.name
    keys = [first, *(b"%b%b%d" % (first, place.detail, priority) for priority in range(1, 10))]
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
