"""Prometheus metrics of shards."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric

from ironkv.node.http.metric_families import Stats, gauge, labelled


def metrics(stats: Stats) -> Iterator[Metric]:
    if not (shards := stats.get("shards")):
        return
    up = {each["name"]: each["up"] for each in shards["shards"]}
    yield labelled(
        GaugeMetricFamily, "shard_up", "1 for each shard whose leader this node hears.", "shard", up
    )
    yield gauge("shard_moves", "Moves of slots in the map, including those that wait.", len(shards["moves"]))
    for name, field, what in (
        ("in_map", "in_map", "0 if the node's shard was removed, or is not added yet."),
        ("map_version", "version", "Version of the map that the node has."),
        ("slots", "slots", "Slots that the node's shard owns."),
        ("slots_moving", "slots_moving", "Slots that move to or from the node's shard now."),
        ("held_seconds", "held_seconds", "Time for which moving slots have been frozen; 0 if none are."),
        ("move_blocked", "move_blocked", "1 while a move from this shard has an obstacle (leader only)."),
        ("move_keys", "move_keys", "Keys of the running move from this shard (leader only)."),
        ("move_copied_keys", "move_copied", "Keys of that move that have been copied (leader only)."),
    ):
        yield labelled(GaugeMetricFamily, f"shard_{name}", what, "shard", {shards["shard"]: shards[field]})
