"""LATENCY: latency spikes by event, and histograms of the execution time of each command."""

from __future__ import annotations

from collections import deque
from typing import Final

from ironkv.commands.containers import container
from ironkv.commands.session import Session
from ironkv.commands.table import Args, Command, Route, command, every
from ironkv.errors import CommandError
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import Reply, Verbatim

SAMPLES: Final = 160
"""Samples kept of each event (latency.h)."""
EVENTS: Final = {
    "aof-fsync-always": "a journal write with its flush. Every write command waits for it: check the disk",
    "command": "a command whose run time grows with its arguments or data. SLOWLOG names it",
    "commit": "the time until a majority had a batch of writes. Check the other nodes' disks and the network",
    "event-loop": "a delay of the node's event loop: a long command, a snapshot, or a lack of CPU time",
    "expire-cycle": "the removal of expired keys, for example of a very large value",
    "fast-command": "a command that does little work: the machine lacks CPU time, or the value is very large",
}
"""Monitored events, with the cause and the next step for LATENCY DOCTOR."""


class Event:
    """Latency spikes of one event: the worst one of each second."""

    def __init__(self) -> None:
        self.samples: deque[tuple[int, int]] = deque(maxlen=SAMPLES)
        """(Unix time, milliseconds), oldest first."""
        self.worst_ms = 0

    def note(self, at_s: int, ms: int) -> None:
        self.worst_ms = max(self.worst_ms, ms)
        if self.samples and self.samples[-1][0] == at_s:
            ms = max(ms, self.samples.pop()[1])
        self.samples.append((at_s, ms))


class Latencies:
    """Latency spikes by event name."""

    def __init__(self) -> None:
        self.min_ms = 0
        """Threshold in milliseconds; 0 records nothing (`latency.monitor_threshold_ms`)."""
        self.events: dict[str, Event] = {}

    def note(self, event: str, ms: float, at_s: float) -> None:
        """Record a duration if it reaches the threshold. `at_s` is the Unix time."""
        if self.min_ms and ms >= self.min_ms:
            self.events.setdefault(event, Event()).note(int(at_s), int(ms))


container(
    "LATENCY",
    """
DOCTOR
    Return a human readable latency analysis report.
GRAPH <event>
    Return an ASCII latency graph for the <event> class.
HISTORY <event>
    Return time-latency samples for the <event> class.
LATEST
    Return the latest latency samples for all events.
RESET [<event> ...]
    Reset latency data of one or more <event> classes.
    (default: reset all data for all event classes)
HISTOGRAM [COMMAND ...]
    Return a cumulative distribution of latencies in the format of a histogram for the specified \
command names.
    If no commands are specified then all histograms are replied.
""",
)


@command("LATENCY|LATEST", 2, Route.LOCAL, "admin noscript loading stale +harmless")
def latency_latest(session: Session, args: Args) -> Reply:
    """Return [event, Unix time, milliseconds, all-time maximum] for the newest spike of each event."""
    events = session.node.latencies.events
    return [[name.encode(), *event.samples[-1], event.worst_ms] for name, event in sorted(events.items())]


@command("LATENCY|HISTORY", 3, Route.LOCAL, "admin noscript loading stale")
def latency_history(session: Session, args: Args) -> Reply:
    """Return an event's samples: LATENCY HISTORY event."""
    event = session.node.latencies.events.get(decode_text(args[2]))
    return [list(sample) for sample in event.samples] if event is not None else []


@command("LATENCY|RESET", -2, Route.LOCAL, "admin noscript loading stale")
def latency_reset(session: Session, args: Args) -> Reply:
    """Delete the samples of some or all events: LATENCY RESET [event ...].

    Returns the number of events deleted.
    """
    events = session.node.latencies.events
    names = [decode_text(arg) for arg in args[2:]] or list(events)
    return sum(events.pop(name, None) is not None for name in names)


@command("LATENCY|GRAPH", 3, Route.LOCAL, "admin noscript loading stale +text_reply")
def latency_graph(session: Session, args: Args) -> Reply:
    """Draw one column per sample: LATENCY GRAPH event. The highest sample fills its column."""
    event = session.node.latencies.events.get(decode_text(args[2]))
    if event is None:
        raise CommandError(f"ERR No samples available for event '{decode_text(args[2])}'")
    return Verbatim(_graph(decode_text(args[2]), event, session.node.clock_us() // 1_000_000).encode())


def _graph(name: str, event: Event, now_s: int) -> str:
    samples = list(event.samples)[-80:]
    low, high = min(ms for _, ms in samples), max(ms for _, ms in samples)
    steps = [1 + 7 * (ms - low) // max(high - low, 1) for _, ms in samples]
    title = f"{name} - high {high} ms, low {low} ms (all time high {event.worst_ms} ms)"
    rows = ["".join("#" if step >= row else " " for step in steps).rstrip() for row in range(8, 0, -1)]
    ages = [_age(now_s - at_s) for at_s, _ in samples]
    under = [
        "".join(age[place] if place < len(age) else " " for age in ages).rstrip()
        for place in range(max(map(len, ages)))
    ]
    return "\n".join([title, "-" * 80, *rows, "", *under, ""])


def _age(seconds: int) -> str:
    for unit, letter in ((86_400, "d"), (3_600, "h"), (60, "m")):
        if seconds >= unit:
            return f"{seconds // unit}{letter}"
    return f"{max(seconds, 0)}s"


@command("LATENCY|DOCTOR", 2, Route.LOCAL, "admin noscript loading stale +text_reply")
def latency_doctor(session: Session, args: Args) -> Reply:
    """Explain the recorded spikes and name what to check."""
    node = session.node
    min_ms, events = node.latencies.min_ms, node.latencies.events
    if not min_ms:
        text = (
            "Latency monitoring is off. To record everything that takes longer, send CONFIG SET "
            "latency-monitor-threshold <milliseconds>."
        )
    elif not events:
        text = f"No spike of {min_ms} ms or more has been recorded."
    else:
        text = "\n".join(_diagnosis(name, event) for name, event in sorted(events.items()))
    return Verbatim(f"{text}\n".encode())


def _diagnosis(name: str, event: Event) -> str:
    spikes = [ms for _, ms in event.samples]
    count = "1 spike" if len(spikes) == 1 else f"{len(spikes)} spikes"
    mean = sum(spikes) / len(spikes)
    return (
        f"{name}: {count}, {mean:.0f} ms on average, {event.worst_ms} ms at worst.\n  It is {EVENTS[name]}."
    )


@command("LATENCY|HISTOGRAM", -2, Route.LOCAL, "admin noscript loading stale")
def latency_histogram(session: Session, args: Args) -> Reply:
    """Return the calls and the cumulative latencies of each command: LATENCY HISTOGRAM [command ...]."""
    names = {decode_text(arg).lower() for arg in args[2:]}

    def wanted(row: Command) -> bool:
        return not names or row.lower_name in names or row.lower_name.partition("|")[0] in names

    return {
        row.lower_name.encode(): _distribution(row) for row in every() if row.usage.counts and wanted(row)
    }


def _distribution(row: Command) -> Reply:
    spread: dict[Reply, Reply] = {maximum + 1: count for maximum, count in row.usage.doublings()}
    return {b"calls": row.usage.count, b"histogram_usec": spread}
