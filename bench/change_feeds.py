"""Processor time that a change feed costs a leader: `python -m bench.change_feeds`."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from ironkv.testing import Cluster

REQUESTS: Final = 100
PIPELINES: Final = 20
ROUNDS: Final = 5
VALUE: Final = "v" * 20
RULE: Final = ("CHANGEFEED", "CREATE", "feed", "PREFIX", "k:", "MAXLEN", 1000, "VALUES", 100)


def _processor_ns(pid: int) -> int:
    return sum(int(file.read_text().split()[0]) for file in Path(f"/proc/{pid}/task").glob("*/schedstat"))


def main() -> None:
    """Print the lowest time of several rounds, in which the cases take turns."""
    plain: list[tuple[str | int, ...]] = []
    matching: list[tuple[str | int, ...]] = []
    by_hand: list[tuple[str | int, ...]] = []
    for number in range(REQUESTS):
        plain.append(("SET", f"other:{number}", VALUE))
        matching.append(("SET", f"k:{number}", VALUE))
        add = ("XADD", "own", "MAXLEN", 1000, "*", "key", f"k:{number}", "value", VALUE)
        by_hand += [("MULTI",), matching[-1], add, ("EXEC",)]
    cases = {
        "SET without a rule": (False, plain),
        "SET of another key": (True, plain),
        "SET of a matching key": (True, matching),
        "MULTI, SET, XADD, EXEC without a rule": (False, by_hand),
    }
    lowest = dict.fromkeys(cases, float("inf"))
    with Cluster(1) as cluster, cluster.connect_to_leader() as client:
        pid = int(str(client.call("INFO", "server")).split("process_id:")[1].split("\\r")[0])
        for _ in range(ROUNDS):
            for name, (has_rule, requests) in cases.items():
                client.call(*(RULE if has_rule else ("CHANGEFEED", "DROP", "feed")))
                before_ns = _processor_ns(pid)
                for _ in range(PIPELINES):
                    client.pipeline(requests)
                lowest[name] = min(lowest[name], (_processor_ns(pid) - before_ns) / REQUESTS / PIPELINES)
    for name, ns in lowest.items():
        print(f"{ns / 1000:6.2f} µs  {name}")


if __name__ == "__main__":
    main()
