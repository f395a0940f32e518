"""Keyspace events: the value that CONFIG SET has given to notify-keyspace-events.

Applications send this CONFIG SET themselves, once, to the node at which they are connected. If it changed
only that node, they would silently lose their notifications at the next failover.
"""

from __future__ import annotations

from ironkv.state.tables.table import Table, TableFields


class KeyspaceEventsTable(Table[str | None]):
    """Letters of the event classes. None until the first CONFIG SET: each node's own setting then applies.

    An empty string is a value like any other. It turns the events off, whatever the settings say.
    """

    for_all_shards = True

    def empty(self) -> str | None:
        return None

    def to_fields(self, contents: str | None) -> TableFields:
        return {} if contents is None else {b"keyspace events": contents.encode()}

    def from_fields(self, fields: TableFields) -> str | None:
        letters = fields.pop(b"keyspace events", None)
        return None if letters is None else str(letters, "ascii")
