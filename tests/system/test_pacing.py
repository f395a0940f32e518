"""Pacing: background work uses an idle event loop, and keeps a small share of a saturated one."""

import pytest

from ironkv.system import clock, pacing


@pytest.mark.parametrize(
    ("load", "turn_ms", "share"),
    [(0.0, 0.0, 0.5), (0.2, 0.0, 0.5), (0.9, 0.0, 0.05), (1.0, 100.0, 0.05), (0.25, 80.0, 0.05 / 4)],
    ids=["idle", "light load", "full load", "long pipelines", "a quarter of a core"],
)
def test_share_of_background_work(load: float, turn_ms: float, share: float) -> None:
    now_ms = 0.0
    cpu_ms = 0.0
    worked_ms = 0.0
    with clock.injected(clock.SYSTEM._replace(boot_s=lambda: now_ms / 1000, cpu_s=lambda: cpu_ms / 1000)):
        pacer = pacing.Pacer()
        while now_ms < 60_000:
            slice_ms = pacer.begin_slice()
            worked_ms += slice_ms
            now_ms += slice_ms
            cpu_ms += slice_ms
            pause_ms = max(pacer.end_slice(pacing.BUSY_PAUSE_MS), turn_ms)
            now_ms += pause_ms
            cpu_ms += load * pause_ms
    assert worked_ms / now_ms == pytest.approx(share, rel=0.1)
