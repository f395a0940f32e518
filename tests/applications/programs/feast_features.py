"""Feast: each job stores the feature of a new driver, and reads those of all drivers so far."""

import sys
from datetime import UTC, datetime

import pandas as pd
from feast import Entity, FeatureStore, FeatureView, Field, FileSource, ValueType
from feast.types import Int64

driver = Entity(name="driver", value_type=ValueType.INT64)
view = FeatureView(
    name="statistics",
    entities=[driver],
    schema=[Field(name="driver", dtype=Int64), Field(name="trips", dtype=Int64)],
    source=FileSource(path="statistics.parquet", timestamp_field="time"),
)


def row(number: int) -> pd.DataFrame:
    return pd.DataFrame({"driver": [number], "trips": [7 * number], "time": [datetime.now(UTC)]})


row(0).to_parquet("statistics.parquet")
store = FeatureStore(".")
store.apply([driver, view])
for line in sys.stdin:
    store.write_to_online_store("statistics", row(int(line)))
    drivers = range(int(line) + 1)
    found = store.get_online_features(["statistics:trips"], [{"driver": each} for each in drivers])
    assert found.to_dict()["trips"] == [7 * each for each in drivers]
    print(line, end="", flush=True)
