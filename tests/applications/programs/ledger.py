"""What the Python programs share with the campaign."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

URL = os.environ["URL"]
HAS_REMEDY = bool(os.environ.get("REMEDY"))


def numbers() -> Iterator[int]:
    """Yield the number of each job, and report it as accepted when the next one is asked for."""
    for line in sys.stdin:
        yield int(line)
        print(int(line))


def record(number: int) -> int:
    """Carry out a job."""
    with Path(os.environ["DONE"]).open("a") as file:
        file.write(f"{number}\n")
    return number
