"""Estimates how long Redis's full sync to IronKV will take, and warns if Redis's buffer may overflow.

During the full sync, the Redis server (the *source*) keeps all new writes in the replica's output buffer. If
that buffer exceeds `client-output-buffer-limit replica`, Redis closes the connection, and the sync starts
over. The estimate is rough, so it only leads to a warning. The limit can be raised while the sync is running.

The first estimate uses the number of keys and the memory from INFO. It can be far too low: many small hashes
take 15 times as long as their size suggests. So the estimate is repeated once the real throughput is known.
"""

import re
import time
from collections.abc import Iterator, Mapping
from math import ceil
from typing import Final, NamedTuple

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Client, info
from ironkv.cli import output

KEYS_PER_S: Final = 25_000
BYTES_PER_S: Final = 20_000_000
"""Throughput of a copy, in keys and in bytes of the source's memory per second. The two times add up."""
BRIEF_S: Final = 5
"""Duration of a copy below which no estimate is made."""
MEASURED_AFTER_S: Final = 15
MEASURED_SHARE: Final = 0.1
"""Time and share of the keys after which the measured throughput counts. One huge key can distort it."""
SAMPLE_S: Final = 2.0
"""Time for which the source's writes are measured."""
MARGIN: Final = 2
"""Factor for a slower machine, and for the time that the cluster needs to catch up after the copy."""
SETTING: Final = "client-output-buffer-limit"
MIB: Final = 1 << 20

Fields = Mapping[str, str]
"""Fields of a reply to INFO."""


class BufferLimit(NamedTuple):
    """The setting for replicas, with the defaults of Redis. 0 bytes mean no limit."""

    hard_bytes: int = 256 * MIB
    soft_bytes: int = 64 * MIB
    soft_s: int = 60
    """Time for which the buffer may stay above `soft_bytes`."""

    def is_exceeded(self, bytes_per_s: float, seconds: float) -> bool:
        """Return whether the source drops a replica whose buffer grows by `bytes_per_s` for this time."""
        if 0 < self.hard_bytes < bytes_per_s * seconds:
            return True
        return 0 < self.soft_bytes < bytes_per_s * (seconds - self.soft_s)


def describe(source: Access, measured_s: float | None = None) -> Iterator[str]:
    """Yield lines for the operator on how long copying a primary will take, and on its buffer limit.

    Nothing is yielded if the copy takes less than `BRIEF_S`. For the first estimate, omit `measured_s`. Once
    the sync is running, pass the total duration that its real throughput predicts. Lines are then yielded
    only if the first estimate was far too low. Raises OSError or ErrorReply.
    """
    with source.connect() as client:
        before = info(client.call("INFO"))
        began = time.monotonic()
        seconds = copy_seconds(before)
        if measured_s is not None:
            if measured_s <= MARGIN * seconds:
                return
            seconds = measured_s
        if seconds < BRIEF_S:
            return
        duration = f"{seconds:.0f} s" if seconds < 120 else f"{seconds / 60:.0f} minutes"
        basis = "" if measured_s is None else "at the measured throughput, "
        yield f"{basis}copying the keys will take about {duration}"
        time.sleep(SAMPLE_S)
        bytes_per_s = written_bytes(before, info(client.call("INFO"))) / (time.monotonic() - began)
        yield from advice(_limit_of(client), bytes_per_s, seconds)


def copy_seconds(fields: Fields) -> float:
    """Estimate the duration of the copy."""
    databases = " ".join(value for name, value in fields.items() if re.fullmatch(r"db\d+", name))
    keys = sum(map(int, re.findall(r"\bkeys=(\d+)", databases)))
    return keys / KEYS_PER_S + int(fields.get("used_memory", 0)) / BYTES_PER_S


def measured_seconds(status: Fields) -> float | None:
    """Return the whole duration of a running copy, from INFO migration; None if it is too early."""
    left_s = int(status.get("migration_seconds_left", -1))
    if left_s <= 0:
        return None
    share = int(status["migration_keys"]) / int(status["migration_total_keys"])
    seconds = left_s / (1 - share)
    return seconds if share >= MEASURED_SHARE and share * seconds >= MEASURED_AFTER_S else None


def written_bytes(before: Fields, after: Fields) -> int:
    """Estimate the bytes that a replica would have got between two replies to INFO."""
    # The offset stands still until the first replica connects. All requests count then, also the reads.
    counter = "master_repl_offset" if before.get("repl_backlog_active") == "1" else "total_net_input_bytes"
    return max(int(after.get(counter, 0)) - int(before.get(counter, 0)), 0)


def advice(limit: BufferLimit | None, bytes_per_s: float, seconds: float) -> Iterator[str]:
    """Yield a warning and a CONFIG SET command if the source's replica output buffer may overflow.

    `bytes_per_s` is the source's write throughput, and `seconds` the expected duration of the full sync. If
    `limit` is None because the source hides the setting, Redis's default is assumed.
    """
    present = limit or BufferLimit()
    if not present.is_exceeded(bytes_per_s, MARGIN * seconds):
        return
    needed_mib = ceil(MARGIN * seconds * bytes_per_s / MIB)
    hard = f"{max(needed_mib, ceil(present.hard_bytes / MIB))}mb" if present.hard_bytes else "0"
    yield (
        f"warning: the source receives {output.size(int(bytes_per_s))} of writes per second, and may have to "
        f"buffer {output.size(needed_mib * MIB)} during the copy. That exceeds "
        f"{'its' if limit else 'the default'} {SETTING}, so the source could close the connection, and the "
        "copy would start over. If the source has that much free memory, send it this command now:"
    )
    yield f'    CONFIG SET {SETTING} "replica {hard} {needed_mib}mb {present.soft_s}"'


def _limit_of(client: Client) -> BufferLimit | None:
    match client.pipeline([["CONFIG", "GET", SETTING]]):
        case [[_, bytes(value)]] if found := re.search(rb"(?:slave|replica) (\d+) (\d+) (\d+)", value):
            return BufferLimit(*map(int, found.groups()))
    return None
