"""Inspection: lets a check read a node's data between the node's turns."""

from ironkv.state.keyspace.keyspace import Database, Keyspace


def database_of(keyspace: Keyspace, index: int) -> Database:
    """Return a node's database, or an empty one if the node has not created it.

    `Keyspace.database` would create it. That changes the node, and reads a clock that only a turn has.
    """
    database = keyspace.databases[index]
    return Database(keyspace, index, None) if database is None else database
