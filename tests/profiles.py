"""The profile of a test run, which decides how often random tests repeat.

`local` has the usual numbers, and so has the nightly run. `ci`, the profile wherever CI is set, has a part of
them, so that each change gets its answer within 15 minutes. `quick` has the fewest.
"""

from __future__ import annotations

import os

PROFILE = os.environ.get("HYPOTHESIS_PROFILE") or ("ci" if os.environ.get("CI") else "local")


def scaled(usual: int, *, in_ci: int) -> int:
    """Return a number of repetitions, or a size, for this profile."""
    return usual if PROFILE == "local" else min(usual, in_ci)
