"""All that a server holds, read by commands, in a form that is equal for Redis, Valkey and IronKV."""

import time
from collections.abc import Iterable, Iterator
from typing import Any

from ironkv.admin.client.connection import Client, ErrorReply, mapped, maps
from ironkv.state.types.field_expiry import DEADLINE_MAX

SOON_MS = 30_000
"""Keys and fields that expire within this time are not compared, because they may vanish meanwhile."""

State = dict[tuple[int, bytes], Any]
"""(Database, key) -> type, deadline and value. The function libraries have the database -1."""


def empty(node: Client) -> None:
    """Delete all that a migration has left in a cluster, so that the next test can begin another."""
    ending = "IRONKV", "FOLLOW", "NO", "ONE"
    node.call(*ending, "DISCARD")
    reply: Any = node.call(*ending, "CANCEL")
    node.pipeline([[*ending, "RELEASE", reply[0]], ["FLUSHALL"], ["FUNCTION", "FLUSH"]])


def differences(ours: Client, *models: Client, databases: Iterable[int] = range(16)) -> list[str]:
    """Describe each key or library that `ours` holds as none of the `models` does."""
    horizon_ms = time.time_ns() // 1_000_000 + SOON_MS
    numbers = [*databases]
    found, *expected = (_state_of(client, numbers, horizon_ms) for client in (ours, *models))
    return [
        f"{name}: {expected[0].get(name)!s:.2000} became {found.get(name)!s:.2000}"
        for name in sorted({*found}.union(*expected))
        if all(found.get(name) != each.get(name) for each in expected)
    ]


def _state_of(client: Client, databases: list[int], horizon_ms: int) -> State:
    found: State = {
        (-1, each["library_name"].encode()): each["library_code"]
        for each in maps(client.call("FUNCTION", "LIST", "WITHCODE"))
    }
    listed: list[Any] = client.pipeline([each for n in databases for each in (["SELECT", n], ["KEYS", "*"])])
    for database, names in zip(databases, listed[1::2], strict=True):
        if names:
            client.call("SELECT", database)
            found |= {(database, key): held for key, held in _keys(client, names, horizon_ms)}
    client.call("SELECT", 0)
    return found


def _keys(client: Client, names: list[bytes], horizon_ms: int) -> Iterator[tuple[bytes, Any]]:
    heads: list[Any] = client.pipeline([[name, key] for key in names for name in ("TYPE", "PEXPIRETIME")])
    for key, kind, deadline_ms in zip(names, heads[::2], heads[1::2], strict=True):
        if kind != "none" and (deadline_ms == -1 or deadline_ms > horizon_ms):
            value = _value(client, key, kind, horizon_ms)
            if value != {}:
                yield key, (kind, deadline_ms, value)


def _value(client: Client, key: bytes, kind: str, horizon_ms: int) -> Any:
    def ask(*words: bytes | str | int) -> Any:
        return client.call(*words)

    match kind:
        case "string":
            return ask("GET", key)
        case "list":
            return ask("LRANGE", key, 0, -1)
        case "set":
            return sorted(ask("SMEMBERS", key))
        case "zset":
            words = ask("ZRANGE", key, 0, -1, "WITHSCORES")
            return [*zip(words[::2], map(float, words[1::2]), strict=True)]
        case "hash":
            return _fields(client, key, ask("HGETALL", key), horizon_ms)
    return _stream(mapped(ask("XINFO", "STREAM", key, "FULL", "COUNT", 0)))


def _fields(
    client: Client, key: bytes, words: list[bytes], horizon_ms: int
) -> dict[bytes, tuple[bytes, int]]:
    fields = words[::2]
    deadlines: Any = client.pipeline([["HPEXPIRETIME", key, "FIELDS", len(fields), *fields]])[0]
    if isinstance(deadlines, ErrorReply):  # Redis 7.0
        deadlines = [-1] * len(fields)
    return {
        field: (value, min(deadline_ms, DEADLINE_MAX))
        for field, value, deadline_ms in zip(fields, words[1::2], deadlines, strict=True)
        if deadline_ms == -1 or deadline_ms > horizon_ms
    }


def _stream(seen: dict[str, Any]) -> dict[str, Any]:
    """Return a stream without what each server decides itself: its nodes, and the times of consumers.

    The `entries-read` and `lag` of a group are left out, too, because the versions count differently.
    """
    groups = [
        (
            group["name"],
            group["last-delivered-id"],
            group["pending"],
            [consumer["name"] for consumer in maps(group["consumers"])],
        )
        for group in maps(seen["groups"])
    ]
    kept = ("entries", "last-generated-id", "max-deleted-entry-id", "entries-added")
    return {name: seen[name] for name in kept} | {"groups": groups}
