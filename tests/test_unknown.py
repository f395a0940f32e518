"""Data of a newer version: if this version does not know it, the node stops. It never skips the data."""

from typing import Any

import msgpack
import pytest

from ironkv.errors import FatalError
from ironkv.raft.configuration import Configuration
from ironkv.raft.messages import Entry, EntryKind
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.machine import entry_codec
from tests.support.versions import new_machine

SET = [b"SET", b"a", b"x"]


@pytest.mark.parametrize(
    "item",
    [
        [b"NEWER", b"a"],
        [b"SET", b"a", b"x", b"NEWER"],
        [b"EXEC", 0, [SET, [b"NEWER", b"a"]]],
        [b"EXEC", 0, [SET, [b"SET", b"a", b"x", b"NEWER"]]],
        [b"EXEC", 0, [SET, None]],
        [b"EFFECTS", [0, SET, [b"NEWER", b"a"]]],
        [b"EFFECTS", [0, [b"IRONKV", b"NEWER"]]],
        [b"EFFECTS", [[b"FEATURE-LEVEL", 99]]],
        None,
    ],
    ids=repr,
)
def test_unknown_item_in_the_log_stops_the_node(item: Any) -> None:
    with pytest.raises(FatalError):
        new_machine().apply(Entry(1, 1, EntryKind.BATCH, entry_codec.encode(1, [item])))


@pytest.mark.parametrize("effect", [[*SET, b"NEWER"], [b"LIBRARIES", 0, [], b"NEWER"]], ids=repr)
def test_unknown_form_of_an_effect_makes_the_state_suspect(effect: list[Any]) -> None:
    """The node then stops if a member runs another version (`tests/replication/test_failed_effects.py`)."""
    machine = new_machine()
    machine.apply(Entry(1, 1, EntryKind.BATCH, entry_codec.encode(1, [[b"EFFECTS", [0, effect]]])))
    assert machine.suspect_index == 1


def test_client_error_does_not_stop_the_node() -> None:
    machine = new_machine()
    replies = machine.run(1, 1, [SET, [b"LPUSH", b"a", b"x"], [b"EXEC", 0, [[b"INCR", b"a"]]]])
    assert machine.failures == 1
    assert "not an integer" in str(replies[2])


def test_unknown_global_state_is_refused() -> None:
    with pytest.raises(FatalError, match="upgrade this node"):
        slot_codec.decode_globals(Keyspace(), msgpack.packb({b"scripts": [], b"newer": 1}))


def test_unknown_value_type_is_refused() -> None:
    part = msgpack.packb([0, [b"a"], [[b"newer", b"", []]], []])
    with pytest.raises(FatalError, match="upgrade this node"):
        slot_codec.decode_slot(Keyspace().database(0), 0, [part])


def test_unknown_configuration_field_is_refused() -> None:
    newer = Configuration(frozenset({"a"})).encode()[:-1] + b',"witnesses":["b"]}'
    with pytest.raises(FatalError, match="upgrade this node"):
        Configuration.decode(newer)
