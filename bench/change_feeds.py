"""CPU time that a change feed costs a leader: `python -m bench.change_feeds`."""

from pathlib import Path
from statistics import median
from typing import Final

from ironkv.admin.client.connection import info
from ironkv.testing import Cluster

REQUESTS: Final = 100
ROUNDS: Final = 40
VALUE: Final = "v" * 20
RULE: Final = ("CHANGEFEED", "CREATE", "feed", "PREFIX", "k:", "MAXLEN", 1000, "VALUES", 100)

WITHOUT_RULE: Final = "SET without a rule"
OTHER_KEY: Final = "SET of another key"
MATCHING_KEY: Final = "SET of a matching key"
BY_HAND: Final = "MULTI, SET, XADD, EXEC without a rule"


def _cpu_ns(pid: int) -> int:
    return sum(int(file.read_text().split()[0]) for file in Path(f"/proc/{pid}/task").glob("*/schedstat"))


def main() -> None:
    """Print the median times and ratios of many short rounds, in which the cases take turns.

    The speed of a shared machine varies by more than the difference that is measured. So each ratio is taken
    between two neighbouring measurements.
    """
    plain: list[tuple[str | int, ...]] = []
    matching: list[tuple[str | int, ...]] = []
    by_hand: list[tuple[str | int, ...]] = []
    for number in range(REQUESTS):
        plain.append(("SET", f"other:{number}", VALUE))
        matching.append(("SET", f"k:{number}", VALUE))
        add = ("XADD", "own", "MAXLEN", 1000, "*", "key", f"k:{number}", "value", VALUE)
        by_hand += [("MULTI",), matching[-1], add, ("EXEC",)]
    cases = {  # whether there is a rule, the requests, and the number of pipelines
        WITHOUT_RULE: (False, plain, 20),
        OTHER_KEY: (True, plain, 20),
        MATCHING_KEY: (True, matching, 2),
        BY_HAND: (False, by_hand, 2),
    }
    times_ns: dict[str, list[float]] = {name: [] for name in cases}
    with Cluster(1) as cluster, cluster.connect_to_leader() as client:
        pid = int(info(client.call("INFO", "server"))["process_id"])
        for _ in range(ROUNDS):
            for name, (has_rule, requests, pipelines) in cases.items():
                client.call(*(RULE if has_rule else ("CHANGEFEED", "DROP", "feed")))
                client.pipeline(requests)  # the first one finds cold caches
                before_ns = _cpu_ns(pid)
                for _ in range(pipelines):
                    client.pipeline(requests)
                times_ns[name].append((_cpu_ns(pid) - before_ns) / REQUESTS / pipelines)
    for name, times in times_ns.items():
        print(f"{median(times) / 1000:6.2f} µs  {name}")
    for name, base, limit in ((OTHER_KEY, WITHOUT_RULE, 1.1), (MATCHING_KEY, BY_HAND, 1.0)):
        ratio = median(own / other for own, other in zip(times_ns[name], times_ns[base], strict=True))
        print(f"{ratio:6.2f} times (at most {limit:.2f}): {name}, compared with {base}")


if __name__ == "__main__":
    main()
