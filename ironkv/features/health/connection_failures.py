"""Connection failures: why this node's recent lookups and connections have failed, for `INFO health`."""

from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields


class ConnectionFailures(Feature):
    """Adds a field to `INFO health` for each host that this node has recently failed to reach.

    A field looks like `target=...,age=...,text=...`. The text comes last because it may contain commas.
    """

    @reports("health")
    def _info(self) -> Fields:
        for number, (target, failure) in enumerate(self.group.links.failures.recent().items()):
            yield (
                f"connection_failure{number}",
                f"target={target},age={failure.age_s:.1f},text={failure.text}",
            )
