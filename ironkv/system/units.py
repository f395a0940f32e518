"""Units: sizes and durations as people read them."""

from datetime import UTC, datetime


def size(count: int) -> str:
    """Return a number of bytes with a unit, such as `1.5 MiB`."""
    amount = float(count)
    for unit in ("B", "KiB", "MiB"):
        if amount < 1024:
            return f"{amount:.0f} {unit}" if unit == "B" else f"{amount:.1f} {unit}"
        amount /= 1024
    return f"{amount:.2f} GiB"


def duration(seconds: float) -> str:
    """Return a duration with its largest unit, such as `8 s` or `3 min`."""
    for unit, name in ((86_400, "d"), (3_600, "h"), (60, "min")):
        if seconds >= 2 * unit:
            return f"{seconds / unit:.0f} {name}"
    return f"{seconds:.0f} s"


def as_unix_seconds(number: int) -> str:
    """Return advice for a log index beyond the log that looks like a Unix time in seconds; else nothing."""
    if not 10**9 <= number < 4 * 10**9:
        return ""
    moment = datetime.fromtimestamp(number, UTC)
    return f"{number} is read as a log index. If you mean Unix seconds, write {moment:%Y-%m-%dT%H:%M:%SZ}"
