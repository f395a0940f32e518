"""Metric families: the helpers with which the core and the modules make their Prometheus metrics."""

from collections.abc import Mapping
from typing import Any

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

Stats = Mapping[str, Any]


def gauge(name: str, what: str, value: float) -> Metric:
    return GaugeMetricFamily(f"ironkv_{name}", what, value=float(value))


def counter(name: str, what: str, value: float) -> Metric:
    return CounterMetricFamily(f"ironkv_{name}", what, value=float(value))


def labelled(family: type[Metric], name: str, what: str, label: str, values: Mapping[str, float]) -> Metric:
    metric: Any = family(f"ironkv_{name}", what, labels=[label])  # type: ignore[call-arg]
    for key, value in values.items():
        metric.add_metric([key], float(value))
    return metric  # type: ignore[no-any-return]
