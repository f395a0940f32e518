"""Sends the slot map to proxies, as a part of each reply to their periodic IRONKV LEADER request."""

from collections.abc import Sequence

from ironkv.features.sessions.commands import NO_MAP
from ironkv.message_pack import pack_fast
from ironkv.modules.shards.node.unjoined import Unjoined
from ironkv.modules.shards.state.shard_map import Shard, ShardMap, ShardMember, fingerprint
from ironkv.modules.shards.state.sharding import SHARDING
from ironkv.replication.group import Group
from ironkv.replication.members.address_book import AddressBook
from ironkv.resp.replies import Reply


def map_report(group: Group, unjoined: Unjoined, known_label: bytes, is_tls: bool) -> Sequence[Reply]:
    """Return `[shard identity, encoded slot map, is first]` for the reply to a proxy.

    The identity is a hash of this shard's random token. `is first` is 1 on the first shard, which issues the
    slot maps, and 0 on the others.

    `known_label` identifies the map that the proxy already has (`ShardMap.label`). The encoded map is an
    empty string unless this node has a newer map, or a map of a different cluster. `is_tls` selects which
    client ports the map lists. Without shards, the result is `NO_MAP`. An empty cluster that is
    waiting to become a shard appends a 1, so that a proxy does not take it for the first shard.
    """
    sharding = SHARDING.of(group.keyspace)
    if sharding is None:
        return (*NO_MAP, 1) if unjoined.refuses else NO_MAP
    encoded = b""
    if _is_news(sharding.map, known_label):
        encoded = pack_fast(_public_map(sharding.map, group.address_book, is_tls))
    return [fingerprint(sharding.token), encoded, int(sharding.is_first)]


def _is_news(shard_map: ShardMap, known_label: bytes) -> bool:
    known_id, _, version = known_label.partition(b":")
    if known_id != fingerprint(shard_map.id) or not version.isdigit() or len(version) > 19:
        return True
    return int(version) < shard_map.version


def _public_map(shard_map: ShardMap, book: AddressBook, is_tls: bool) -> ShardMap:
    """Return the map with fingerprints for tokens, only the ports for clients, and only the first move."""
    shards = []
    for shard in shard_map.shards:
        members = tuple(
            ShardMember(each.id, each.host, book.ports_at(each.host, each.port).of_kind(is_tls), "", 0)
            for each in shard.members
        )
        shards.append(Shard(shard.name, fingerprint(shard.token), shard.slots, members))
    return ShardMap(fingerprint(shard_map.id), tuple(shards), shard_map.moves[:1], shard_map.version)
