"""Long comparison with a Redis Cluster: python -m tests.redis_cluster [--seed N] [--cases N] [NAME ...]."""

import argparse
import random
import sys
import tempfile
from pathlib import Path

from tests.redis_cluster.comparison import Comparison
from tests.redis_cluster.sides import running_redis, running_shards


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.redis_cluster", description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="NAME", help="such as GET or SCRIPT|LOAD; default: all")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--cases", type=int, default=300, help="cases for each row")
    options = parser.parse_args()
    wanted = {name.upper() for name in options.rows}
    print(f"seed {options.seed}")
    failures = 0
    with tempfile.TemporaryDirectory() as path, running_redis(Path(path)) as theirs, running_shards() as ours:
        comparison = Comparison(ours, theirs)
        rows = [row for row in comparison.rows if not wanted or row.name in wanted]
        for mismatch in comparison.mismatches(rows, options.seed, options.cases):
            failures += 1
            print(mismatch, flush=True)
    for name, count in comparison.counts.most_common():
        print(f"{count:8}  {name}")
    print(f"{failures:8}  unexplained, in {len(rows)} rows")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
