"""The console's API for the jobs of a queue: lists them, and removes one.

The decoders are plain functions that wait for each reply. So they run in a thread, and the HTTP port answers
its probes in the meantime.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from ironkv.admin.client.connection import ErrorReply
from ironkv.modules.queues.state.jobs import plain
from ironkv.modules.queues.state.jobs.decoders import JOBS_MAX, NoDecoder, find_removal, list_jobs
from ironkv.modules.queues.state.jobs.job import NotRemovable, Stage
from ironkv.modules.queues.state.jobs.reader import EDGE_BYTES, STRING_MAX, KeyReader, ReplyTooLong, Shortened
from ironkv.modules.queues.state.view import Place
from ironkv.state.commands.table import command_named
from ironkv.system import clock
from ironkv.web.data_routes import DataRoute
from ironkv.web.json_api import DatabaseIndex
from ironkv.web.key_browser import PAGE_ROWS, RunCommand
from ironkv.web.key_editor import Conflict

HAS_LEFT: Final = "a worker has taken this job, or it was removed already, so nothing was changed"
_SHORTEN: Final = b"""-- IronKV console: run a read, and return the size and the ends of each long string.
local edge = tonumber(ARGV[1])
local function shortened(reply)
  if type(reply) == 'table' then
    for at, each in ipairs(reply) do reply[at] = shortened(each) end
  elseif type(reply) == 'string' and #reply > 2 * edge then
    return {#reply, reply:sub(1, edge) .. reply:sub(-edge)}
  end
  return reply
end
return shortened(redis.call(ARGV[2], KEYS[1], unpack(ARGV, 3)))
"""
"""Lua script for a job that the console's connection would cut off, and with it the name of its task.

It copies the whole reply while the node waits, so it only ever gets one job.
"""


class JobsRequest(Struct):
    db: DatabaseIndex
    place: Place
    """From the queue's row."""
    stage: Stage = "waiting"
    count: Annotated[int, Meta(ge=1, le=JOBS_MAX)] = 50
    dead_holders: frozenset[bytes] = frozenset()
    """From the queue's row."""


class RemovalRequest(Struct):
    db: DatabaseIndex
    place: Place
    stage: Stage
    handle: str
    """From the job's listing."""


class NamesRequest(Struct):
    elements: Annotated[list[bytes], Meta(max_length=PAGE_ROWS)]
    db: DatabaseIndex = 0


def _with_shortened(reply: Any) -> Any:
    match reply:
        case [int(size), bytes(ends)] if size > STRING_MAX:
            return Shortened(ends, size)
        case list():
            return [*map(_with_shortened, reply)]
    return reply


async def _read(run: RunCommand, words: list[bytes]) -> Any:
    reply = await run(words)
    if not reply.complete:
        raise ReplyTooLong
    if not isinstance(reply.value, ErrorReply):
        return _with_shortened(reply.value)
    if reply.value.code != "WRONGTYPE":
        raise reply.value
    return None


async def _in_thread[T](run: RunCommand, work: Callable[[KeyReader], T]) -> T:
    """Return `work(reader)`, whose commands run on this event loop. Raises Conflict, ErrorReply."""
    loop = asyncio.get_running_loop()
    request_ended: Future[None] = Future()

    def read(words: list[bytes]) -> Any:
        reply = asyncio.run_coroutine_threadsafe(_read(run, words), loop)
        # If the node stops, no reply comes, and a thread that kept waiting would delay the exit.
        wait([reply, request_ended], return_when=FIRST_COMPLETED)
        reply.cancel()  # unless it is done
        return reply.result()

    def read_long(words: list[bytes]) -> Any:
        if (command := command_named(words[0])) is None or not command.key_args(words):
            raise ReplyTooLong
        return read([b"EVAL_RO", _SHORTEN, b"1", words[1], b"%d" % EDGE_BYTES, words[0], *words[2:]])

    try:
        return await asyncio.to_thread(work, KeyReader(read, int(clock.wall_s() * 1000), read_long))
    except (NoDecoder, NotRemovable) as reason:
        raise Conflict(str(reason)) from None
    except ReplyTooLong:
        raise Conflict("a job is too large for the console: use `ironkv queues`") from None
    finally:
        request_ended.set_result(None)


async def jobs(run: RunCommand, asked: JobsRequest) -> dict[str, Any]:
    def listed(reader: KeyReader) -> dict[str, Any]:
        found = list_jobs(reader, asked.place, asked.stage, asked.count, asked.dead_holders)
        documents = [each.document(reader.now_ms) | {"handle": each.handle} for each in found.jobs]
        return {"jobs": documents, "has_more": found.has_more, "is_complete": found.is_complete}

    return await _in_thread(run, listed)


async def remove(run: RunCommand, asked: RemovalRequest) -> None:
    """Find the job again, and remove it. The page names no key, so it cannot leave a part behind."""
    removal = await _in_thread(
        run, lambda reader: find_removal(reader, asked.place, asked.stage, asked.handle)
    )
    reply = 0 if removal is None else (await run(removal.script())).value
    if isinstance(reply, ErrorReply):
        raise reply
    if not reply:
        raise Conflict(HAS_LEFT)


async def names(run: RunCommand, asked: NamesRequest) -> list[tuple[str, str] | None]:
    """Return the task and the id of each element that is a whole job, for the Keys tab."""

    def named(_: KeyReader) -> list[tuple[str, str] | None]:
        found = (plain.recognized(each[:STRING_MAX]) for each in asked.elements)
        return [(job.task, job.id) if job and job.task else None for job in found]

    return await _in_thread(run, named)


ROUTES: Final = (
    DataRoute("/api/jobs", JobsRequest, jobs),
    DataRoute("/api/jobs/remove", RemovalRequest, remove, is_change=True),
    DataRoute("/api/jobs/names", NamesRequest, names),
)
