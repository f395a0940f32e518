"""Reference of the metrics, from the collector that serves /metrics."""

from collections.abc import Iterator, Mapping
from typing import Self

from ironkv.web.metrics import Collected
from tools.docs.markdown import escaped, table

HEAD = """\
# Metrics

Each node serves these metrics at `/metrics` on its HTTP port, in the Prometheus and OpenMetrics formats.
[Monitor](monitoring.md) shows how to scrape them, and explains the alerts.
[How it works](how-it-works.md) explains log entries, the journal and snapshots.

On Linux, a node also exports the standard `process_*` metrics, so `rate(process_cpu_seconds_total[1m])` is
the share of one CPU core that the node uses. The metrics `ironkv_shard_*` exist only in a cluster with
shards. They and `ironkv_search_*` are [experimental](upgrade.md#experimental-features).
[A proxy](proxy.md) exports further metrics on its own HTTP port."""


class EveryFigure(Mapping[str, "EveryFigure"]):
    """Statistics that have every field, so that the collector also yields the metrics of rare states."""

    def __getitem__(self, _: object) -> Self:
        return self

    def __iter__(self) -> Iterator[Self]:  # type: ignore[override]
        yield self

    def __len__(self) -> int:
        return 0

    def __bool__(self) -> bool:
        return True

    def __eq__(self, _: object) -> bool:
        return False

    def __hash__(self) -> int:
        return 0

    def __float__(self) -> float:
        return 0.0

    def __sub__(self, _: object) -> float:
        return 0.0

    __truediv__ = __radd__ = __sub__


def text() -> str:
    """Return the page."""
    rows = []
    for metric in Collected(EveryFigure()).collect():
        name = f"{metric.name}_total" if metric.type == "counter" else metric.name
        labels = ", ".join(f"`{label}`" for label in metric.samples[0].labels if label != "le")
        rows.append((f"`{name}`", metric.type, labels, escaped(metric.documentation)))
    return f"{HEAD}\n\n{table(('metric', 'type', 'labels', 'meaning'), sorted(rows))}"
