"""Prometheus metrics of shards."""

from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric

from ironkv.web.metric_families import Stats, gauge, labelled


def metrics(stats: Stats) -> Iterator[Metric]:
    if not (shards := stats.get("shards")):
        return
    up = {each["name"]: each["up"] for each in shards["shards"]}
    yield labelled(GaugeMetricFamily, "shard_up", "1 if the shard's leader sends heartbeats.", "shard", up)
    yield gauge("shard_moves", "Slot moves that are running or queued.", len(shards["moves"]))
    for name, field, what in (
        ("in_map", "in_map", "0 if the node's shard was removed, or is not added yet."),
        ("map_version", "version", "Version of the node's slot map."),
        ("slots", "slots", "Slots that the node's shard owns."),
        ("slots_moving", "slots_moving", "Hash slots that are being moved to or from the node's shard."),
        (
            "slots_frozen_seconds",
            "held_seconds",
            "How long a move has blocked requests for its slots; 0 if none does.",
        ),
        ("move_blocked", "move_blocked", "1 while a slot move from this shard is stuck (leader only)."),
        ("move_keys", "move_keys", "Total keys in the slots that are being moved away (leader only)."),
        ("move_copied_keys", "move_copied", "Keys that the running slot move has copied (leader only)."),
    ):
        yield labelled(GaugeMetricFamily, f"shard_{name}", what, "shard", {shards["shard"]: shards[field]})
