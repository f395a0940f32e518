"""The value that CONFIG SET has given to notify-keyspace-events, replicated to all nodes.

Applications typically send this CONFIG SET themselves, once, to the node that they are connected to. If it
changed only that node, they would silently lose their notifications at the next failover.
"""

from ironkv.state.tables.table import Table, TableFields


class KeyspaceEventsTable(Table[str | None]):
    """The cluster-wide value of notify-keyspace-events, such as `KEA`.

    The value is None until the first CONFIG SET, and again after an edit of the files. The value of the files
    then applies (`cluster_settings`). An empty string is different: it turns notifications off on all nodes.
    """

    for_all_shards = True

    def empty(self) -> str | None:
        return None

    def to_fields(self, contents: str | None) -> TableFields:
        return {} if contents is None else {b"keyspace events": contents.encode()}

    def from_fields(self, fields: TableFields) -> str | None:
        letters = fields.pop(b"keyspace events", None)
        return None if letters is None else str(letters, "ascii")
