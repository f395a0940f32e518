"""Command that runs the campaign on real nodes. See `--help`."""

import argparse
import tempfile
import time
from pathlib import Path

from tests.modules.feeds import campaign

parser = argparse.ArgumentParser(prog="python -m tests.modules.feeds", description=campaign.__doc__)
parser.add_argument("--kills", type=int, default=100, metavar="N", help="leaders to depose (%(default)s)")
parser.add_argument("--timers", type=int, default=100_000, metavar="N", help="keys that expire (%(default)s)")

if __name__ == "__main__":
    options = parser.parse_args()
    began = time.monotonic()

    def tell(line: str) -> None:
        print(f"{time.monotonic() - began:5.0f} s  {line}", flush=True)

    with tempfile.TemporaryDirectory(prefix="ironkv-feeds-") as directory:
        campaign.run(Path(directory), options.kills, options.timers, tell)
