"""Prometheus metrics of the archives."""

from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric

from ironkv.web.metric_families import Stats, labelled


def metrics(stats: Stats) -> Iterator[Metric]:
    for name, field, what in (
        (
            "lag_seconds",
            "lag_s",
            "Age of the oldest committed write that is not uploaded; 0 if there is none.",
        ),
        ("uploaded_index", "uploaded", "Index of the newest entry that the archive can restore."),
        (
            "gap_timestamp_seconds",
            "gap_s",
            "Unix time at which the uploader last started over because log entries were deleted before their "
            "upload, or 0.",
        ),
        (
            "loss_timestamp_seconds",
            "loss_s",
            "Unix time at which the uploader last noticed missing objects, or 0.",
        ),
        (
            "failing",
            "problem",
            "1 if uploads fail, the archive refuses this cluster, or no uploader has reported for a minute.",
        ),
        (
            "maintenance_failing",
            "maintenance",
            "1 if snapshots, merges or the deletion of expired objects keep failing or hang. Only the node "
            "from which the uploader reads reports this.",
        ),
    ):
        values = {each["name"]: each[field] for each in stats["archives"]}
        if field in ("problem", "maintenance"):
            values = {archive: int(bool(problem)) for archive, problem in values.items()}
        if values:
            yield labelled(GaugeMetricFamily, f"archive_{name}", what, "archive", values)
