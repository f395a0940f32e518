"""The profile of a test run, which decides how often random tests repeat.

`full` has the usual numbers. The nightly run uses it, and so does a campaign that is started by hand. `ci`,
the profile of `tools/test`, has smaller numbers, so that each change gets its answer within minutes.
`quick` has the fewest.
"""

import os
from collections.abc import Sequence

PROFILE = os.environ.get("HYPOTHESIS_PROFILE") or ("ci" if os.environ.get("CI") else "full")


def scaled(usual: int, *, in_ci: int) -> int:
    """Return a number of repetitions, or a size, for this profile."""
    return usual if PROFILE == "full" else min(usual, in_ci)


def chosen[T](usual: Sequence[T], *, in_ci: Sequence[T]) -> Sequence[T]:
    """Return the cases for this profile: all of them, or a few that stand for the others."""
    assert all(case in usual for case in in_ci)
    return usual if PROFILE == "full" else in_ci


def in_turn[T](usual: Sequence[T], turn: int, *, parts_in_ci: int) -> Sequence[T]:
    """Return all cases, or in CI a part that changes with `turn`.

    This thins out a grid. If each row of the grid has its own `turn`, every row and every case still runs.
    """
    return usual if PROFILE == "full" else usual[turn % parts_in_ci :: parts_in_ci]
