"""One job as the tools show it, and how it is removed."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from typing import Any, Final, Literal, NamedTuple

from ironkv.modules.queues.state.jobs.reader import EDGE_BYTES, QueueEntry, size_of

type Stage = Literal["waiting", "running", "delayed", "failed"]
type Words = Sequence[bytes]

STAGES: Final[tuple[Stage, ...]] = ("waiting", "running", "delayed", "failed")

_REMOVE: Final = b"""-- IronKV console: remove a job, unless it has moved or changed.
local key, side, index, size, value = KEYS[1], ARGV[1], ARGV[2], tonumber(ARGV[3]), ARGV[4]
local edge, checks, commands, at = tonumber(ARGV[5]), tonumber(ARGV[6]), {}, 7
while at <= #ARGV do
  table.insert(commands, {unpack(ARGV, at + 1, at + ARGV[at])})
  at = at + ARGV[at] + 1
end
if redis.call('EXISTS', key) == 0 then return 0 end
for i = 1, checks do
  local reply = redis.call(unpack(commands[i], 2))
  if tostring(type(reply) == 'table' and #reply or reply) ~= commands[i][1] then return 0 end
end
if side == 'stream' then
  for _, group in ipairs(redis.call('XINFO', 'GROUPS', key)) do
    local name, last_delivered = group[2], group[8]
    if name == index and #redis.call('XRANGE', key, '(' .. last_delivered, value, 'COUNT', 1) == 0 then
      return 0
    end
  end
end
local is_list = side == 'left' or side == 'right'
local is_shortened = size > #value
if is_shortened or side == 'key' then
  local whole
  if side == 'key' then whole = redis.call('GET', key)
  elseif is_list then whole = redis.call('LINDEX', key, index)
  else whole = redis.call('ZRANGE', key, index, index)[1] end
  if not whole or #whole ~= size then return 0 end
  if (is_shortened and whole:sub(1, edge) .. whole:sub(-edge) or whole) ~= value then return 0 end
  value = whole
end
local first = {side == 'stream' and 'XDEL' or 'ZREM', key, value}
if is_list then first = {'LREM', key, side == 'left' and 1 or -1, value} end
if side == 'key' then first = {'DEL', key} end
if redis.call(unpack(first)) == 0 then return 0 end
for i = checks + 1, #commands do redis.call(unpack(commands[i])) end
return 1
"""
"""Lua script of `JobRemoval`. Each check or command in ARGV is its number of words, and then its words."""


def as_checked(reply: Any) -> bytes:
    """Return the form in which the script compares the reply to a check."""
    if reply is None or isinstance(reply, bytes):
        return b"false" if reply is None else reply
    return b"%d" % (len(reply) if isinstance(reply, list) else reply)


class JobRemoval(NamedTuple):
    """What must be deleted, so that nothing of a job is left."""

    entry: QueueEntry
    """The job or its id in a queue. If a worker has taken it from there, nothing is changed."""
    commands: Sequence[Words] = ()
    """Commands that delete the rest."""
    checks: Sequence[Words] = ()
    """Further conditions. Each is the expected reply or its length, followed by the words of a command."""
    group: bytes = b""
    """For an entry of a stream, the consumer group that must not have read it."""

    def script(self) -> list[bytes]:
        """Return the EVAL that does all this atomically. It replies 1, or 0 if it has changed nothing."""
        entry = self.entry
        position = entry.position if entry.end in ("left", "min") else -1 - entry.position
        index = self.group if entry.end == "stream" else b"%d" % position
        counted = [word for each in (*self.checks, *self.commands) for word in (b"%d" % len(each), *each)]
        place = entry.key, entry.end.encode(), index, b"%d" % size_of(entry.value), bytes(entry.value)
        return [b"EVAL", _REMOVE, b"1", *place, b"%d" % EDGE_BYTES, b"%d" % len(self.checks), *counted]


class NotRemovable(Exception):
    """Only the library can remove this job safely. The message says why."""


@dataclass(slots=True)
class ListedJob:
    """One job. Its texts are printable, and empty if the library does not store them."""

    id: str = ""
    task: str = ""
    arguments: str = ""
    """The arguments, or the bytes of a job that cannot be decoded."""
    since_ms: float | None = None
    """Unix time at which the job was queued, started or failed, whichever the library stored last."""
    due_ms: float | None = None
    error: str = ""
    """One line about the last failure."""
    traceback: str = ""
    note: str = ""
    """What holds the job back, or who has taken it."""
    holder: bytes = b""
    """Of a taken job: the worker, lock or execution by which the table judges whether its worker lives."""
    entry: QueueEntry | None = None
    """Where the job was found. None if a worker has it, which would run it even after a removal."""
    plan_removal: Callable[[QueueEntry], JobRemoval] = JobRemoval
    """Function that gets `entry`, and may read further keys. It raises NotRemovable."""

    @property
    def handle(self) -> str | None:
        """Digest by which a later listing finds this job again. An id is not enough: it may be reused."""
        if self.entry is None:
            return None
        digest = blake2b(repr((self.entry.key, self.task, self.arguments)).encode(), digest_size=16)
        digest.update(self.entry.value)
        return digest.hexdigest()

    def document(self, now_ms: int) -> dict[str, Any]:
        """Return the job for JSON."""
        return {
            "id": self.id,
            "task": self.task,
            "arguments": self.arguments,
            # The application's clock may be ahead of the cluster's.
            "age_s": None if self.since_ms is None else max(int(now_ms - self.since_ms) // 1000, 0),
            "due_in_s": None if self.due_ms is None else int((self.due_ms - now_ms) / 1000),
            "error": self.error,
            "traceback": self.traceback,
            "note": self.note,
        }
