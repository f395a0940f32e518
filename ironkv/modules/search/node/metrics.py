"""Prometheus metrics of search."""

from collections.abc import Iterator

from prometheus_client.core import Metric

from ironkv.web.metric_families import Stats, counter, gauge


def metrics(stats: Stats) -> Iterator[Metric]:
    """Yield sums over all indexes. A label for each index would allow thousands of series."""
    search = stats["search"]
    for name, field, what in (
        ("indexes", "index_count", "Search indexes."),
        ("indexes_building", "building", "Indexes that this node is still building."),
        ("indexes_broken", "broken", "Indexes whose queries fail on this node."),
        ("documents", "documents", "Documents in all indexes."),
        ("failed_documents", "failed_documents", "Keys not indexed because of an invalid value."),
        ("dirty_keys", "dirty_keys", "Changed keys that are not indexed yet."),
        ("memory_bytes", "size_bytes", "Estimated memory of all indexes."),
    ):
        yield gauge(f"search_{name}", what, search[field])
    yield gauge("search_waiting_queries", "Queries that wait for an index.", search["waiting_queries"])
    yield gauge(
        "search_writes_throttled",
        "1 while writes are delayed so that the search indexes can catch up.",
        search["writers_slowed"],
    )
    yield counter("search_indexing_seconds_total", "Time spent on background indexing.", search["indexing_s"])
    yield counter(
        "search_timed_out_queries_total",
        "Queries whose index was not ready in time.",
        search["timed_out_queries"],
    )
