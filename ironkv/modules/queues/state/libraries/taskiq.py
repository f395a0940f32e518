"""Taskiq: a list of jobs, or a stream. Only the default name of the list or the consumer group shows it."""

from collections.abc import Iterator
from typing import Final

from ironkv.modules.queues.state.libraries import plain
from ironkv.modules.queues.state.view import Place, Sample, View

NAME: Final = b"taskiq"


def find(view: View, key: bytes) -> Iterator[Place]:
    _, jobs = view.next_jobs(key, "right")
    if jobs and jobs[0].startswith(b'{"task_id":'):
        yield Place("Taskiq", view.database.index, key, detail=b"right")


def sample(view: View, place: Place) -> Sample | None:
    return plain.sample_stream(view, place) if place.detail == NAME else plain.sample_collection(view, place)
