"""Change feeds in a node: `part` builds `surcharge` and `reports`, and `metrics` serves the HTTP port."""
