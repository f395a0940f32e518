"""History of the nodes for the console's charts, without a node."""

from pathlib import Path
from typing import Any

from ironkv.web.history import INTERVAL_S, KEPT, History, Row

NOW = 1_800_000_000


def row(at: int, rate: int = 0, hits: float | None = None, leader: str | None = "b") -> Row:
    return [at, rate, 0, 0, 0, 0, hits, 0, 0, leader]


def stats(time: int, uptime: int, hits: int, errors: int) -> dict[str, Any]:
    return {
        "time": time, "uptime": uptime, "hits": hits, "misses": 10, "evicted": 0, "errors": {"ERR": errors},
        "recent": {"commands_per_second": 7, "commit_median_us": 8, "commit_p99_us": 9},
        "memory": {"used": 100}, "journal": {"bytes_used": 20}, "snapshot": {"bytes_used": 30},
        "raft": {"leader": "b"},
    }  # fmt: skip


def test_samples_hold_rates_since_the_last_one(tmp_path: Path) -> None:
    history = History("a", tmp_path)
    first = history.sample(stats(NOW, 5, 40, 2))
    assert first == [NOW, 7, 8, 9, 100, 50, None, 0, 0, "b"]
    assert history.sample(stats(NOW + 30, 35, 100, 62))[6:9] == [100.0, 0, 2.0]
    assert history.sample(stats(NOW + 60, 65, 0, 0))[6:9] == [None, 0, 0], "CONFIG RESETSTAT"


def test_samples_survive_a_restart_for_a_day(tmp_path: Path) -> None:
    history = History("a", tmp_path)
    old = NOW - KEPT * INTERVAL_S - 1
    history.write(history.add("a", [row(old), row(NOW)]), anew=False)
    history.write(history.add("dead", [row(NOW - 60, 5)]), anew=False)
    assert history.add("a", [row(NOW)]) == "", "known samples are not stored again"
    again = History("a", tmp_path)
    again.load(NOW)
    assert again.lines(NOW, 3600)["nodes"] == {"a": [row(NOW)], "dead": [row(NOW - 60, 5)]}
    assert (again.own(NOW - 1), again.newest_s("dead")) == ([row(NOW)], NOW - 60)
    again.write(again.all_lines(), anew=True)
    (file,) = tmp_path.iterdir()
    assert len(file.read_text().splitlines()) == 2


def test_a_damaged_file_costs_only_charts(tmp_path: Path) -> None:
    history = History("a", tmp_path)
    history.write(history.add("a", [row(NOW)]) + '["a", [18', anew=False)
    history.load(NOW)
    assert history.own(0)


def test_points_of_a_day_show_peaks(tmp_path: Path) -> None:
    history = History("a", tmp_path)
    rows = [row(NOW + 30 * n, n, 50 + n, "a" if n < 9 else "b") for n in range(10)]
    history.add("a", rows)
    assert history.lines(NOW + 300, 600) == {"step": 30, "nodes": {"a": rows}}
    assert history.lines(NOW + 300, 86_400) == {
        "step": 300, "nodes": {"a": [[NOW + 270, 9, 0, 0, 0, 0, 50, 0, 0, "b"]]}
    }  # fmt: skip
