"""Which snapshots count as old enough that the objects before them are deleted."""

import threading
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from ironkv.modules.archive.store.catalog import Catalog, Point, Segment, Snapshot
from ironkv.modules.archive.store.maintenance import DAY_MS, HOUR_MS, ArchiveMaintenance, RetentionPolicy

BEGIN_MS = 1_800_000_000_000


def first_kept_hour(hours: Sequence[int], real_hours: Sequence[int], *, is_directory: bool) -> int:
    """Expire an archive with a snapshot at each of `hours`, which the store got at `real_hours`."""
    modified_ms = {}
    for entry, (hour, real_hour) in enumerate(zip(hours, real_hours, strict=True), 1):
        point = Point(entry, 1, BEGIN_MS + hour * HOUR_MS)
        for name in (Snapshot(point, entry == 1, "0" * 8, 1).part(1), Segment(entry, point).name):
            modified_ms[name] = BEGIN_MS + real_hour * HOUR_MS
    bucket = SimpleNamespace(
        is_directory=is_directory, modified_ms=lambda: modified_ms, delete=modified_ms.pop
    )
    archive: Any = SimpleNamespace(bucket=bucket, part_frame=lambda snapshot, number: None)
    no_source: Any = None
    maintenance = ArchiveMaintenance(no_source, RetentionPolicy(keep_days=7), threading.Event())
    maintenance._delete_old(archive, Catalog(dict.fromkeys(modified_ms, 1)), BEGIN_MS + 1000 * DAY_MS)
    return (Catalog(dict.fromkeys(modified_ms, 1)).ranges[0].begin.time_ms - BEGIN_MS) // HOUR_MS


@pytest.mark.parametrize("is_directory", [True, False])
def test_objects_expire_after_seven_days(is_directory: bool) -> None:
    hours = range(0, 241, 6)
    assert first_kept_hour(hours, hours, is_directory=is_directory) == 240 - 7 * 24


@pytest.mark.parametrize(("is_directory", "early_hours"), [(True, 12), (False, 0)])
def test_a_clock_that_jumps_a_year_ahead_does_not_expire_the_archive(
    is_directory: bool, early_hours: int
) -> None:
    hours = range(0, 7 * 24 + 1, 6)
    assert first_kept_hour([*hours, 365 * 24], [*hours, 7 * 24], is_directory=is_directory) == early_hours
