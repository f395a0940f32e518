"""Deletion of keys, with the keyspace notifications for it."""

from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.values import Structure


def delete(db: Database, key: bytes) -> bool:
    """Remove a key as DEL does. Return whether it existed and had not expired."""
    if not db.remove(key):
        if db.is_draft and db.has_pops(key):
            db.keyspace.counters.changes += 1  # so that a script logs the write
        return False
    if db.keyspace.observers.want_keys:
        db.notify(b"del", key)
    else:
        db.keyspace.counters.changes += 1
    return True


def expire_at_once(db: Database, key: bytes) -> None:
    """Delete a key because a command such as `SET k v EXAT 1` has given it an expiry time in the past.

    As in Redis, this counts in INFO's `expired_keys`, even if the key did not exist. That lets monitoring
    reveal a client with a wrong clock.
    """
    counters = db.keyspace.counters
    counters.expired += 1
    if not delete(db, key) and db.is_draft:
        counters.changes += 1  # otherwise a script would not log the write, and no node would count it


def remove_empty(db: Database, key: bytes, value: Structure) -> None:
    """Delete the key of a collection if the collection has become empty."""
    if not value:
        db.remove(key, is_emptied=True)
        db.publish_event(b"del", key)
