"""Ways into the log: every item has a bounded size and is charged, whatever submits it."""

import ast
import inspect
from collections.abc import Iterator
from pathlib import Path

import pytest

import ironkv
from ironkv.errors import MACHINE_IS_FULL, OUT_OF_MEMORY
from ironkv.features.memory import eviction, machine_memory
from ironkv.replication.group import Group
from ironkv.replication.writes.batch import ReplyReceiver
from ironkv.replication.writes.proposals import Proposals
from ironkv.server import admission
from ironkv.server.admission import Need
from ironkv.state.commands.costs.model import Cost
from ironkv.state.commands.scripting.effects import EVICT
from ironkv.state.machine.items import Effects, Item
from tests.support.virtual_cluster import Maker, VirtualNode

PACKAGE = Path(ironkv.__file__).parent
WAYS = {"group": ("submit", "submit_item"), "proposals": ("write", "add", "add_ahead"), "core": ("propose",)}
"""Methods that add to the log without a refusal, by the name of their object."""
SUBMITTERS = {
    "replication/driver.py": "appends the batches",
    "replication/group.py": "passes its callers' items on",
    "server/admission.py": "refuses effects that are too large or lack room",
    "server/writes.py": "submits admitted requests",
    "server/reads.py": "submits reads, of which only a receipt logs the reply",
    "features/transactions/transactions.py": "submits transactions with their estimate, or for a draft",
    "features/blocking/blocking.py": "submits admitted requests again, with their estimate",
    "features/returns/leader.py": "never refused: puts back the elements of one pop",
    "features/management/config.py": "submits an admitted CONFIG SET, charged by its size",
    "features/scripts/scripts.py": "submits read-only scripts, which have no effects",
    "features/memory/eviction.py": "never refused: at most NAMES_BYTES and one key",
    "replication/divergence/comparison.py": "never refused: an empty item",
    "replication/members/feature_level.py": "never refused: one number",
}
"""Modules that use these methods, and why their items are bounded. All others use `Admission.submit`."""


def submitters() -> Iterator[str]:
    for file in PACKAGE.rglob("*.py"):
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Attribute | ast.Name):
                owner = node.value.attr if isinstance(node.value, ast.Attribute) else node.value.id
                if node.attr in WAYS.get(owner.lstrip("_"), ()):
                    yield file.relative_to(PACKAGE).as_posix()


def kinds_of(base: type[Item]) -> Iterator[type[Item]]:
    for kind in base.__subclasses__():
        yield kind
        yield from kinds_of(kind)


def effects_of(size: int) -> Effects:
    return Effects([0, [EVICT, bytes(size)]])


@pytest.fixture
def leader(make_cluster: Maker) -> VirtualNode:
    return make_cluster(1).boot().elect()


@pytest.mark.extended
@pytest.mark.lint
def test_only_known_modules_pass_by_admission() -> None:
    assert {*submitters()} == SUBMITTERS.keys(), "submit new effects through Admission.submit"


def test_every_way_into_a_batch_needs_a_cost() -> None:
    for kind, owner in (Group, "group"), (Proposals, "proposals"):
        for name in WAYS[owner]:
            assert (
                inspect.signature(getattr(kind, name)).parameters["cost"].default is inspect.Parameter.empty
            )


def test_every_kind_of_item_has_a_size() -> None:
    assert not [kind for kind in kinds_of(Item) if kind.size is Item.size]


def test_effects_are_charged_by_their_size(leader: VirtualNode) -> None:
    proposals = leader.group.proposals
    assert leader.server.admission.submit(ReplyReceiver(), effects_of(100_000)) is None
    batch = proposals.open_batch
    assert min(batch.bytes, batch.work, batch.memory, proposals.in_flight.bytes) >= 100_000
    leader.cluster.settle()
    assert proposals.in_flight.bytes == 0


@pytest.mark.parametrize(
    "requests",
    [
        ["ACL SETUSER app ~{}"],
        ["RPUSH k a", "BLPOP {} 0"],
        ["MULTI", "SET k {}", "PING", "EXEC"],
        ["EVAL return(redis.call('set','k',string.rep('x',100000))) 0"],
    ],
    ids=lambda requests: requests[-1][:5],
)
def test_bytes_of_an_entry_in_flight_hold_back_other_writes(make_cluster: Maker, requests: list[str]) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect()
    cluster.isolate(leader.id)
    client = leader.client()
    for request in requests:
        client.ask(request.format("x" * 100_000))
    assert leader.group.proposals.in_flight.bytes >= 100_000


def test_large_effects_are_refused_by_default(leader: VirtualNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission, "EFFECTS_MAX", 1_000)
    submit = leader.server.admission.submit
    receiver = ReplyReceiver()
    assert "too large for the log" in str(submit(receiver, effects_of(2_000)))
    assert not receiver.pending
    assert submit(receiver, effects_of(2_000), size_max=3_000) is None


def test_effects_need_room_unless_their_submitter_says_otherwise(leader: VirtualNode) -> None:
    leader.client().ask("SET k v", "CONFIG SET maxmemory 1")
    leader.cluster.advance(1_000)
    submit = leader.server.admission.submit
    receiver = ReplyReceiver()
    huge = Cost(0, 1 << 60)
    assert str(submit(receiver, effects_of(1))) == str(OUT_OF_MEMORY)
    assert submit(receiver, effects_of(1), need=Need.MACHINE) is None
    assert submit(receiver, effects_of(1), huge, need=Need.MACHINE) is MACHINE_IS_FULL
    assert submit(receiver, effects_of(1), huge, need=Need.NOTHING) is None


def test_large_requests_without_data_need_room_for_their_copies(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = leader.client()
    name = "x" * (4 << 20)
    client.ask(f"SET {name} 1")
    monkeypatch.setattr(machine_memory, "available_bytes", lambda unused: 5 << 20)
    client.ask("CONFIG SET maxmemory 0")
    session = client.ask("IRONKV SESSION-OPEN")[0].decode()
    before = leader.core.last_index
    for requests in (
        [f"EXPIRE {name} 1"],
        ["MULTI", f"PERSIST {name}", "EXEC"],
        [f"IRONKV SESSION-RUN {session} {leader.core.term} 0 1 1", f"PUBLISH news {name}"],
    ):
        assert str(MACHINE_IS_FULL) in client.ask(*requests)[-1]
    entries = leader.core.log.slice(before, leader.core.last_index, 1 << 30)
    assert max(len(entry.data) for entry in entries) < 1_000
    assert client.ask(f"DEL {name[: 2 << 20]}") == [0]


def test_eviction_of_long_names_is_divided(leader: VirtualNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(eviction, "NAMES_BYTES", 25_000)
    client = leader.client()
    client.ask(*(f"SET {number:010000} v" for number in range(30)))
    before = leader.core.last_index
    client.ask("CONFIG SET maxmemory-policy allkeys-random maxmemory 1")
    leader.cluster.advance(3_000)
    assert client.ask("DBSIZE") == [0]
    entries = leader.core.log.slice(before + 1, leader.core.last_index, 1 << 30)
    assert max(len(entry.data) for entry in entries) < 36_000
