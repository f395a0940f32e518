"""Deletion of keys, with the keyspace notifications for it."""

from __future__ import annotations

from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.values import Structure


def delete(db: Database, key: bytes) -> bool:
    """Remove a key as DEL does. Return whether it existed and had not expired."""
    if not db.remove(key):
        return False
    if db.keyspace.observers.want_keys:
        db.notify(b"del", key)
    else:
        db.keyspace.counters.changes += 1
    return True


def remove_empty(db: Database, key: bytes, value: Structure) -> None:
    """Remove the key of an empty collection (K3)."""
    if not value:
        db.remove(key)
        db.publish_event(b"del", key)
