"""A node whose wall clock is wrong by the seconds in a file: `shifted_node FILE OPTION…`.

It also runs with the package of the previous version.
"""

import mmap
import sys
import time
from pathlib import Path

from ironkv.__main__ import main
from ironkv.system import clock

if __name__ == "__main__":
    with Path(sys.argv.pop(1)).open("r+b") as file:
        offset_s = memoryview(mmap.mmap(file.fileno(), 0)).cast("d")
    with clock.injected(clock.SYSTEM._replace(wall_s=lambda: time.time() + offset_s[0])):
        main()
