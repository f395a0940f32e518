"""Users and libraries reach the other shards in bounded pieces, and never cost a node."""

from hashlib import blake2b
from typing import Any
from unittest import mock

import pytest

from ironkv.message_pack import pack
from ironkv.modules.shards.machine.effects import SharedUpdate
from ironkv.modules.shards.machine.shared_state import SharedState
from ironkv.modules.shards.node import distribution
from ironkv.modules.shards.node.messages import Envelope
from ironkv.state.commands.scripting import function_libraries
from tests.support.scripts import library
from tests.support.slot_moves import parts_of
from tests.support.virtual_cluster import encode
from tests.support.virtual_shards import Shard, Shards

SIZE = 20_000


@pytest.fixture
def sent(shards: Shards, monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """Return the list to which the image of each `SharedUpdate` is added."""
    images: list[bytes] = []

    def note(envelope: Envelope, to: Shard) -> bool:
        if isinstance(envelope.body, SharedUpdate):
            images.append(envelope.body.image)
        return True

    shards.passes = note
    monkeypatch.setattr(distribution, "PIECE_BYTES", SIZE)
    return images


def load(shard: Shard, names: str, size: int = SIZE) -> None:
    for name in names:
        assert shard.client().call(b"FUNCTION", b"LOAD", b"REPLACE", library(name, size)) == name.encode()


def state_of(shard: Shard) -> bytes:
    return SharedState.of(shard.leader().keyspace).encode()


def obstacle_of(shard: Shard) -> str:
    return parts_of(shard).distribution.obstacle


def test_image_and_digest_are_those_of_the_previous_version(first: Shard) -> None:
    first.ask(
        "ACL SETUSER zoe on >x ~a* (+get %R~b)", "ACL SETUSER ada", "CONFIG SET set-max-intset-entries 7"
    )
    load(first, "ba")
    keyspace = first.leader().keyspace
    state = parts_of(first).own.shared
    users = [keyspace.tables.users[name].plain() for name in (b"ada", b"zoe")]
    image = pack([users, [each.plain() for each in keyspace.tables.libraries], [("set_integers", 7)]])
    assert (state.encode(), state.digest) == (image, blake2b(image, digest_size=16).digest())


def test_change_carries_only_what_a_shard_lacks(first: Shard, second: Shard, sent: list[bytes]) -> None:
    load(second, "abc")
    assert max(map(len, sent)) < 1.1 * SIZE
    sent.clear()
    second.ask("ACL SETUSER ada", "FUNCTION DELETE b")
    load(second, "a")  # the same text, at another place in the order
    assert max(map(len, sent)) < 200
    assert state_of(second) == state_of(first)


def test_shards_that_lack_the_same_get_one_image(
    shards: Shards, first: Shard, second: Shard, sent: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    shards.add(1)
    encoded = mock.Mock(wraps=parts_of(first).distribution._encode)
    monkeypatch.setattr(parts_of(first).distribution, "_encode", encoded)
    sent.clear()
    first.ask("ACL SETUSER ada")
    assert (len(sent), encoded.call_count) == (2, 1)


def test_libraries_above_the_limit_reach_a_new_shard_in_pieces(
    shards: Shards, first: Shard, sent: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    load(first, "abcdef")
    monkeypatch.setattr(function_libraries, "LIBRARIES_BYTES", 2 * SIZE)
    monkeypatch.setattr(distribution, "SHARE_MAX", 2 * SIZE)
    second = shards.add()
    shards.move("0-9", second)
    assert second.ask("FUNCTION DELETE a", "FCALL f 0") == [b"OK", SIZE]
    assert state_of(second) == state_of(first)
    assert sum(map(len, sent)) < 7 * SIZE


@pytest.mark.slow
@pytest.mark.parametrize("is_sender", [True, False])
@pytest.mark.parametrize("raises", [True, False])
def test_lack_of_memory_is_an_obstacle_that_does_not_delay_users(
    shards: Shards,
    first: Shard,
    second: Shard,
    monkeypatch: pytest.MonkeyPatch,
    is_sender: bool,
    raises: bool,
) -> None:
    def holds(cost: Any) -> bool:
        if cost.scratch > SIZE and raises:
            raise MemoryError
        return bool(cost.scratch <= SIZE)

    short = first if is_sender else second
    monkeypatch.setattr(short.leader().server.admission, "machine_has_room", holds)
    first.client().raw(encode([b"FUNCTION", b"LOAD", library("a", SIZE)]))
    shards.advance(100)
    assert "too little free memory" in obstacle_of(short)
    first.client().send("ACL SETUSER ada")
    shards.advance(100)
    assert second.ask("ACL USERS", "FUNCTION LIST") == [[b"ada", b"default"], []]
    monkeypatch.delattr(short.leader().server.admission, "machine_has_room")
    shards.advance(1_000)
    assert (state_of(second), obstacle_of(short)) == (state_of(first), "")


def test_invalid_image_is_not_logged(shards: Shards, first: Shard, second: Shard) -> None:
    share = SharedUpdate(999, pack([None, [], [("a limit of a later version", 1)]]))
    first.leader().do(lambda: parts_of(first).directory.to_leader(first.sharding.map.shards[1], share))
    shards.settle()
    assert "cannot decode" in obstacle_of(second)
    assert second.sharding.shared_index < 999


def test_keyspace_events_reach_all_shards(first: Shard, second: Shard) -> None:
    assert second.ask("CONFIG SET notify-keyspace-events KA") == [b"OK"]
    for shard in (first, second):
        assert shard.ask("CONFIG GET notify-keyspace-events") == [[b"notify-keyspace-events", b"AK"]]
