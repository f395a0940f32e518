"""Prometheus metrics of a migration."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric

from ironkv.node.http.metric_families import Stats, gauge, labelled


def metrics(stats: Stats) -> Iterator[Metric]:
    migration = stats["migration"]
    phase = migration["phase"] if migration else None
    phases = {name: name == phase for name in ("connecting", "transfer", "following", "stopped")}
    yield labelled(
        GaugeMetricFamily, "migration_phase", "1 for the current phase of a migration.", "phase", phases
    )
    if migration:
        lost = migration["source_lost"]
        yield gauge("migration_source_lost", "1 while the source is lost, so that reads are refused.", lost)
        without_s = migration["without_source_s"]
        yield gauge("migration_without_source_seconds", "Time without the source; 0 in contact.", without_s)
    if migration and migration["sentinels_agreeing"] is not None:
        yield gauge("migration_sentinels", "Sentinels of the source.", migration["sentinels"])
        agreeing = migration["sentinels_agreeing"]
        yield gauge("migration_sentinels_agreeing", "Sentinels that name the followed primary.", agreeing)
    if migration and "lag_s" in migration:
        yield gauge("migration_link_up", "1 while the source sends its stream.", migration["link"] == "up")
        yield gauge("migration_keys", "Keys transferred from the source.", migration["keys"])
        yield gauge("migration_offset", "Offset in the source's stream.", migration["offset"])
        yield gauge("migration_lag_seconds", "Delay behind the source.", migration["lag_s"])
