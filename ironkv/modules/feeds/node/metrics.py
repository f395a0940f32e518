"""Prometheus metrics of change feeds."""

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from ironkv.web.metric_families import Stats


def metrics(stats: Stats) -> Iterator[Metric]:
    if not stats["change_feeds"]:
        return
    labels = ["db", "stream"]
    records = GaugeMetricFamily(
        "ironkv_changefeed_records", "Records in the stream of a change feed.", labels=labels
    )
    missed = CounterMetricFamily(
        "ironkv_changefeed_missed_records_total",
        "Records that were trimmed before every consumer group had read them. All nodes report the same "
        "value.",
        labels=labels,
    )
    for each in stats["change_feeds"]:
        records.add_metric([str(each["db"]), each["stream"]], float(each["length"]))
        missed.add_metric([str(each["db"]), each["stream"]], float(each["missed"]))
    yield records
    yield missed
