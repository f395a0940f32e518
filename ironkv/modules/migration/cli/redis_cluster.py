"""Redis Cluster as the source of a migration: its primaries, their slots, and whether any slot moves."""

import contextlib
import re
from collections.abc import Iterable
from dataclasses import replace
from typing import Final, NamedTuple

from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.connection import Client, ErrorReply, info, maps
from ironkv.cli.failure import Refused
from ironkv.modules.migration.state.migration import format_address
from ironkv.state.rdb import payload
from ironkv.state.slot_ranges import (
    ALL_SLOTS,
    Ranges,
    bits_of,
    format_ranges,
    format_slots,
    parse_ranges,
    ranges_of,
)

_OPEN_SLOT: Final = re.compile(r"\[(\d+)-[<>]-")
_ENDED: Final = ("completed", "canceled", "cancelled", "success", "failed")
"""States of the atomic migrations that Redis and Valkey still list when they are over."""


class SourceNode(NamedTuple):
    """Line of CLUSTER NODES."""

    access: Access
    flags: list[str]
    slots: Ranges
    open_slots: list[str]
    """Slots that are migrating or importing. A node lists only its own."""

    @property
    def address(self) -> str:
        return format_address(self.access.host, self.access.port)


class SlotMoves(Refused):
    """Error: the source moves a slot, or has moved one."""


def only_node(access: Access) -> SourceNode:
    """Return a single Redis server as a cluster of one primary with all slots."""
    return SourceNode(access, ["myself", "master"], ALL_SLOTS, [])


def nodes(seeds: Iterable[Access]) -> list[SourceNode]:
    """Return the nodes as the first seed that answers knows them. Raises Unreachable, ErrorReply."""
    *others, last = seeds
    for seed in others:
        with contextlib.suppress(Unreachable), seed.connect() as client:
            return _nodes(client, seed)
    with last.connect() as client:
        return _nodes(client, last)


def _nodes(client: Client, seed: Access) -> list[SourceNode]:
    if info(client.call("INFO", "cluster")).get("cluster_enabled") != "1":
        return [only_node(seed)]
    reply = client.call("CLUSTER", "NODES")
    found = []
    for text in (reply.decode() if isinstance(reply, bytes) else str(reply)).splitlines():
        _, where, flags, _, _, _, _, _, *slots = text.split()
        host, _, port = where.partition("@")[0].rpartition(":")
        name = [*where.split(","), ""][1] if seed.context is not None else ""  # certificates are for names
        owned = ",".join(each for each in slots if not each.startswith("["))
        open_slots = [match[1] for each in slots if (match := _OPEN_SLOT.match(each))]
        if "noaddr" not in flags and "handshake" not in flags:
            access = replace(seed, host=name or host or seed.host, port=int(port))
            found.append(
                SourceNode(access, flags.split(","), parse_ranges(owned) if owned else (), open_slots)
            )
    return found


def primaries(seeds: Iterable[Access]) -> list[SourceNode]:
    """Return the primaries of a Redis Cluster that own slots, sorted by their slots.

    Each primary is asked for its own slots, because other nodes learn of changes late, and never see a slot
    migration in progress. Raises SlotMoves if a slot is migrating or has two owners, Refused if a slot has no
    owner, and OSError.
    """
    found = []
    for node in nodes(seeds):
        if "master" not in node.flags or ("fail" in node.flags and not node.slots):
            continue
        with node.access.connect() as client:
            own = next(each for each in _nodes(client, node.access) if "myself" in each.flags)
            if slots := own.open_slots or _atomic_moves(client):
                raise SlotMoves(f"the source is moving slot {slots[0]} at {node.address}")
        if own.slots and "master" in own.flags:
            found.append(node._replace(slots=own.slots))
    covered = 0
    for node in found:
        if twice := covered & bits_of(node.slots):
            raise SlotMoves(f"two primaries of the source claim the slots {format_slots(twice)}")
        covered |= bits_of(node.slots)
    if lacking := ranges_of(bits_of(ALL_SLOTS) & ~covered):
        raise Refused(
            f"no primary of the source currently serves the slots {format_ranges(lacking)}: try again"
        )
    return sorted(found, key=lambda each: each.slots)


def _atomic_moves(client: Client) -> list[str]:
    """Return the slots of the atomic migrations under way, as of Redis 8.4 and Valkey 9.0."""
    for command in (("MIGRATION", "STATUS", "ALL"), ("GETSLOTMIGRATIONS",)):
        with contextlib.suppress(ErrorReply):
            running = (each for each in maps(client.call("CLUSTER", *command)) if each["state"] not in _ENDED)
            return [str(each.get("slots") or each.get("slot_ranges")) for each in running]
    return []


def libraries(node: SourceNode) -> set[bytes]:
    """Return the texts of a node's function libraries; none if it does not tell."""
    with node.access.connect() as client, contextlib.suppress(ErrorReply):
        dump = client.call("FUNCTION", "DUMP")
        assert isinstance(dump, bytes)
        return set(payload.load_libraries(dump))
    return set()
