"""LATENCY: latency spikes by event, and histograms of the execution time of each command."""

from ironkv.errors import CommandError
from ironkv.interruption import interruptible
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import Reply, Verbatim
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.admin.latency import EVENTS, LatencyEvent
from ironkv.state.commands.table import Args, Command, every
from ironkv.system import clock


class LatencyMonitor(Feature):
    """LATENCY, and the events that no command causes. `server.command_stats` records the others."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._latencies = server.command_stats.latencies
        server.live_settings.apply_and_watch(self._watch_journal, "latency.monitor_threshold_ms")
        self.group.cron.every(0.0, self._on_turn)

    def _watch_journal(self) -> None:
        """Subscribe only while the monitor is on, because the event is on the way of every write."""
        written = self.group.events.journal_written
        is_on = self.settings.latency.monitor_threshold_ms > 0
        if is_on:
            written.subscribe(self._on_journal_written)
        else:
            written.unsubscribe(self._on_journal_written)

    def _on_journal_written(self) -> None:
        self._latencies.note("aof-fsync-always", self.group.persistence.journal.last_write_ms, clock.wall_s())

    def _on_turn(self) -> None:
        self._latencies.note("event-loop", 1000 * self.group.cron.delay_s, clock.wall_s())

    @serves("LATENCY|LATEST")
    def latency_latest(self, client: Client, args: Args) -> Reply:
        """Return [event, Unix time, milliseconds, all-time maximum] for the newest spike of each event."""
        events = self._latencies.events
        return [[name.encode(), *event.samples[-1], event.worst_ms] for name, event in sorted(events.items())]

    @serves("LATENCY|HISTORY")
    def latency_history(self, client: Client, args: Args) -> Reply:
        """Return an event's samples: LATENCY HISTORY event."""
        event = self._latencies.events.get(decode_text(args[2]))
        return [list(sample) for sample in event.samples] if event is not None else []

    @serves("LATENCY|RESET")
    def latency_reset(self, client: Client, args: Args) -> Reply:
        """Delete the samples of some or all events: LATENCY RESET [event ...].

        Returns the number of events deleted.
        """
        events = self._latencies.events
        names = [decode_text(arg) for arg in args[2:]] or list(events)
        return sum(events.pop(name, None) is not None for name in names)

    @serves("LATENCY|GRAPH")
    def latency_graph(self, client: Client, args: Args) -> Reply:
        """Draw one column per sample: LATENCY GRAPH event. The highest sample fills its column."""
        event = self._latencies.events.get(decode_text(args[2]))
        if event is None:
            raise CommandError(f"ERR No samples available for event '{decode_text(args[2])}'")
        return Verbatim(_graph(decode_text(args[2]), event, int(clock.wall_s())).encode())

    @serves("LATENCY|DOCTOR")
    def latency_doctor(self, client: Client, args: Args) -> Reply:
        """Explain the recorded spikes and name what to check."""
        min_ms = self._latencies.min_ms
        events = self._latencies.events
        if not min_ms:
            text = (
                "Latency monitoring is off. To record all events that take longer than a threshold, send "
                "CONFIG SET latency-monitor-threshold <milliseconds>."
            )
        elif not events:
            text = f"No latency spike of {min_ms} ms or more has been recorded."
        else:
            text = "\n".join(_diagnosis(name, event) for name, event in sorted(events.items()))
        return Verbatim(f"{text}\n".encode())

    @serves("LATENCY|HISTOGRAM")
    @interruptible
    def latency_histogram(self, client: Client, args: Args) -> Reply:
        """Return the calls and the cumulative latencies of each command: LATENCY HISTOGRAM [command ...]."""
        names = {decode_text(arg).lower() for arg in args[2:]}

        def wanted(command: Command) -> bool:
            return not names or command.lower_name in names or command.lower_name.partition("|")[0] in names

        return {
            command.lower_name.encode(): _distribution(command)
            for command in every()
            if command.usage.counts and wanted(command)
        }


def _graph(name: str, event: LatencyEvent, now_s: int) -> str:
    samples = list(event.samples)[-80:]
    low = min(ms for _, ms in samples)
    high = max(ms for _, ms in samples)
    steps = [1 + 7 * (ms - low) // max(high - low, 1) for _, ms in samples]
    title = f"{name} - high {high} ms, low {low} ms (all time high {event.worst_ms} ms)"
    rows = ["".join("#" if step >= row else " " for step in steps).rstrip() for row in range(8, 0, -1)]
    ages = [_age(now_s - at_s) for at_s, _ in samples]
    under = [
        "".join(age[position] if position < len(age) else " " for age in ages).rstrip()
        for position in range(max(map(len, ages)))
    ]
    return "\n".join([title, "-" * 80, *rows, "", *under, ""])


def _age(seconds: int) -> str:
    for unit, letter in ((86_400, "d"), (3_600, "h"), (60, "m")):
        if seconds >= unit:
            return f"{seconds // unit}{letter}"
    return f"{max(seconds, 0)}s"


def _diagnosis(name: str, event: LatencyEvent) -> str:
    spikes = [ms for _, ms in event.samples]
    count = "1 spike" if len(spikes) == 1 else f"{len(spikes)} spikes"
    mean = sum(spikes) / len(spikes)
    summary = f"{name}: {count}, {mean:.0f} ms on average, {event.worst_ms} ms at worst."
    return f"{summary}\n  This event is {EVENTS[name]}."


def _distribution(command: Command) -> Reply:
    spread: dict[Reply, Reply] = {maximum + 1: count for maximum, count in command.usage.doublings()}
    return {b"calls": command.usage.count, b"histogram_usec": spread}
