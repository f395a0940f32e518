"""Planted bugs that the tests of the wait for a CPU core must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

TESTS = ("tests/features/test_cpu_wait.py",)

PLANTS = (
    Plant(
        "the wait for a core counts against the disk",
        "features/health/cpu_wait.py",
        "if us <= SLOW_US or not is_explained:",
        "if True:",
        TESTS,
    ),
    Plant(
        "any wait for a core hides a slow disk",
        "features/health/cpu_wait.py",
        ".waited_s >= EXPLAINING_SHARE * delay_s",
        ".waited_s > 0",
        TESTS,
    ),
)
