"""Queues without a library: consumer groups of streams, and collections for which workers wait."""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from ironkv.modules.queues.state.libraries.common import ALIVE_MS, WORKERS_MAX
from ironkv.modules.queues.state.table import STUCK_S, End
from ironkv.modules.queues.state.view import EVERY_HOLDER, QUEUES_MAX, Place, Sample, View, fingerprint

TOKENS_MAX: Final = 100
TOKEN_BYTES: Final = 40
"""Maximum elements of a plain list, and bytes of the first one, with which it may be a semaphore."""

STREAM_BLOCKS_MAX: Final = 5_000
"""Maximum blocks of a stream whose unread entries are counted if the stream does not know the lag."""
ENDS: Final[dict[bytes, End]] = {b"left": "left", b"right": "right", b"min": "min", b"max": "max"}


def find_groups(view: View, key: bytes) -> Iterator[Place]:
    stream = view.stored(key, b"stream")
    for group in [*islice(stream.groups if stream is not None else (), QUEUES_MAX)]:
        yield Place("Taskiq" if group == b"taskiq" else "stream", view.database.index, key, detail=group)


def sample_stream(view: View, place: Place) -> Sample | None:
    stream = view.stored(place.name, b"stream")
    if stream is None or (group := stream.groups.get(place.detail)) is None:
        return None
    entries = stream.entries
    has_news = entries.last() > group.last_id
    # The lag is wrong after XGROUP SETID with a wrong ENTRIESREAD, and unknown after XDEL.
    lag = (
        entries.count_after(group.last_id) if len(entries.blocks) <= STREAM_BLOCKS_MAX else stream.lag(group)
    )
    idle = view.blocked(place.name, place.detail)
    silent_ms = 0
    if group.pending and not idle and len(group.consumers) <= WORKERS_MAX:
        silent_ms = view.now_ms - max((each.seen_ms for each in group.consumers.values()), default=0)
    # An acknowledgement does not renew `seen_ms`, but changes the oldest entry or the number of entries.
    held = [b"%d %d" % (group.pending.ends()[0], len(group.pending))] if silent_ms >= ALIVE_MS else []
    abandoned = len(group.pending) if silent_ms >= STUCK_S * 1000 else 0
    unread = lag if has_news else 0
    return Sample(
        place.name,
        "stream",
        waiting=None if unread is None else unread + abandoned,
        heads=(fingerprint([b"%d" % group.last_id]) if has_news else 0, fingerprint(held)),
        job_bytes=view.bytes_each(place.name) // len(stream.groups) if len(stream.groups) < 100 else 0,
        running=len(group.pending) - abandoned,
        idle=idle,
        dead_holders=[EVERY_HOLDER] if abandoned else [],
    )


def sample_collection(view: View, place: Place) -> Sample | None:
    key = place.name
    if view.has_ttl(key):  # a reply or a lock's signal, which nobody needs to take
        return None
    end = ENDS[place.detail]
    length, jobs = view.next_jobs(key, end, 2)
    head = fingerprint(jobs)
    are_alike = length > 1 and head == fingerprint(jobs[1:])
    may_be_tokens = 0 < length <= TOKENS_MAX and len(jobs[0]) <= TOKEN_BYTES
    return Sample(
        key,
        end,
        waiting=length,
        heads=None if are_alike or may_be_tokens else (head,),
        job_bytes=view.bytes_each(key) if length else 0,
        idle=view.blocked(key),
    )
