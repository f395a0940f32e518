"""Prometheus metrics of a migration."""

from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric

from ironkv.web.metric_families import Stats, gauge, labelled


def metrics(stats: Stats) -> Iterator[Metric]:
    migration = stats["migration"]
    phase = migration["phase"] if migration else None
    phases = {name: name == phase for name in ("connecting", "transfer", "following", "stopped")}
    yield labelled(
        GaugeMetricFamily,
        "migration_phase",
        "1 for the phase that the migration from Redis is in, and 0 for the other phases.",
        "phase",
        phases,
    )
    if migration:
        lost = migration["source_lost"]
        yield gauge(
            "migration_source_lost",
            "1 while reads are refused because contact with the source is lost.",
            lost,
        )
        without_s = migration["without_source_s"]
        yield gauge(
            "migration_source_down_seconds",
            "Time since contact with the source was lost; 0 while connected.",
            without_s,
        )
    if migration and migration["sentinels_agreeing"] is not None:
        yield gauge(
            "migration_sentinels", "Number of Sentinels that monitor the source.", migration["sentinels"]
        )
        agreeing = migration["sentinels_agreeing"]
        yield gauge(
            "migration_sentinels_agreeing",
            "Number of Sentinels that confirm the primary from which the cluster replicates.",
            agreeing,
        )
    if migration and "lag_s" in migration:
        yield gauge(
            "migration_link_up",
            "1 while the replication link to the source is up.",
            migration["link"] == "up",
        )
        yield gauge("migration_keys", "Keys copied from the source by the full sync.", migration["keys"])
        yield gauge(
            "migration_offset_bytes", "Replication offset that the cluster has reached.", migration["offset"]
        )
        yield gauge("migration_lag_seconds", "Replication lag behind the source.", migration["lag_s"])
