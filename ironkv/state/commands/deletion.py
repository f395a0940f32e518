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


def expire_at_once(db: Database, key: bytes) -> None:
    """Delete a key in place of storing a value whose deadline has passed.

    As in Redis, the value counts in `expired_keys`. That is how monitoring shows a client's wrong clock.
    """
    counters = db.keyspace.counters
    counters.expired += 1
    if not delete(db, key) and db.is_draft:
        counters.changes += 1  # otherwise a script would not log the write, and no node would count it


def remove_empty(db: Database, key: bytes, value: Structure) -> None:
    """Remove the key of an empty collection (K3)."""
    if not value:
        db.remove(key)
        db.publish_event(b"del", key)
