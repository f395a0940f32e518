"""Prometheus metrics of queues: totals for anybody, and single queues for a scraper that has logged in."""

from collections.abc import Iterator
from typing import Final

from prometheus_client.core import GaugeMetricFamily, Metric

from ironkv.web.metric_families import Stats, gauge

LABELS: Final = ("db", "kind", "queue")
FIGURES: Final = (
    ("waiting", "waiting_jobs", "Jobs that wait in a queue."),
    ("running", "running_jobs", "Jobs of a queue that workers are running."),
    ("delayed", "delayed_jobs", "Jobs of a queue that are not due yet."),
    ("failed", "failed_jobs", "Failed jobs that a queue keeps."),
    ("workers", "workers", "Live workers of a queue."),
    ("idle", "idle_workers", "Connections that are blocked until a job arrives in a queue."),
    ("oldest_s", "oldest_job_seconds", "Time for which the next job of a queue has waited, at least."),
    ("unmoved_s", "unmoved_seconds", "Time for which jobs have waited in a queue while none was taken."),
    ("is_stuck", "stuck", "1 if a queue is stuck."),
)


def metrics(stats: Stats) -> Iterator[Metric]:
    if (totals := stats["queue_totals"]) is None:
        return
    yield gauge("queues", "Job queues. Only a leader reports queues.", totals["queues"])
    yield gauge("queues_waiting_jobs", "Jobs that wait in all queues.", totals["waiting"])
    yield gauge("queues_stuck", "Queues from which no job was taken for five minutes.", totals["stuck"])
    yield gauge(
        "queues_growth_bytes_per_second",
        "Estimated growth of the backlogs that have grown throughout the last ten minutes.",
        totals["growth_bytes_per_s"],
    )
    # Two queues may show the same name, such as `ab` and `b` with the prefix `a`. A series must be unique.
    rows = {(str(each["db"]), each["kind"], each["name"]): each for each in stats.get("named_queues", ())}
    for field, name, what in FIGURES if rows else ():
        metric = GaugeMetricFamily(f"ironkv_queue_{name}", f"{what} Needs a login.", labels=LABELS)
        for labels, row in rows.items():
            if row[field] is not None:
                metric.add_metric(labels, float(row[field]))
        yield metric
