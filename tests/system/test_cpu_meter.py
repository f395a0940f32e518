"""Averages of the CPU meter."""

from ironkv.system import clock
from ironkv.system.cpu_meter import CpuMeter


def test_current_use_follows_the_load_and_sustained_use_averages_it() -> None:
    meter = CpuMeter()
    now_s = 0.0
    used_s = 40.0  # loading the data, before the first sample

    def run(seconds: int, cores: float) -> tuple[int, int]:
        nonlocal now_s, used_s
        for _ in range(4 * seconds):
            now_s += 0.25
            used_s += 0.25 * cores
            meter.sample(now_s)
        return meter.current_percent, meter.sustained_percent

    with clock.injected(clock.SYSTEM._replace(process_cpu_s=lambda: used_s)):
        assert run(290, 0.9) == (90, 0)
        assert run(20, 0.9) == (90, 90)
        assert run(100, 0.3) == (30, 70)
        now_s += 3_600  # the machine was suspended
        assert run(1, 0.0) == (0, 0)
