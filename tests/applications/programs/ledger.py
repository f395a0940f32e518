"""What the Python programs share with the campaign."""

import os
import re
import sys
import time
from collections.abc import Iterator
from pathlib import Path

URL = os.environ["URL"]
REMEDY = os.environ.get("REMEDY", "")
HAS_REMEDY = bool(REMEDY)
JOB_S = float(os.environ.get("JOB_S", "0"))
SETTINGS = {}
"""Names that the code from a guide defines. Empty if the program runs with its library's defaults."""
if code := os.environ.get("SETTINGS"):
    exec(re.sub(r"redis://127.0.0.1:6379/\d", URL, code), SETTINGS)


def numbers() -> Iterator[int]:
    """Yield the number of each job, and report it as accepted when the next one is asked for."""
    for line in sys.stdin:
        yield int(line)
        print(int(line))


def record(number: int) -> int:
    """Carry out a job."""
    time.sleep(JOB_S)
    with Path(os.environ["DONE"]).open("a") as file:
        file.write(f"{number}\n")
    return number
