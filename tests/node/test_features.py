"""The list of features and gates."""

import pytest

from ironkv.node.node import ALL_GATES
from ironkv.server.states import Gate


def gates_below(base: type) -> set[type]:
    return {found for each in base.__subclasses__() for found in (each, *gates_below(each))}


@pytest.mark.extended
def test_each_gate_has_a_position() -> None:
    """A gate without one works alone, and fails only when its client meets a second gate."""
    assert {gate for gate in gates_below(Gate) if gate.__module__.startswith("ironkv.")} == set(ALL_GATES)


def test_gates_of_modules_have_their_places() -> None:
    """Two modules place gates behind the same one, so the order of the modules decides between them."""
    names = " ".join(gate.__name__ for gate in ALL_GATES)
    assert "AllPaused Unjoined SlotGate MigrationReadGate " in names
