"""A node whose wall clock is ahead while its working directory has the file `FLAG`."""

import time
from pathlib import Path

from ironkv.__main__ import main
from ironkv.system import clock

FLAG = "clocks-ahead"
AHEAD_S = 86_400


def wall_s() -> float:
    return time.time() + AHEAD_S * Path(FLAG).exists()


if __name__ == "__main__":
    with clock.injected(clock.SYSTEM._replace(wall_s=wall_s)):
        main()
