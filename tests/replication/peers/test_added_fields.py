"""A later version may append a field to any message between nodes, and this version ignores it."""

import pkgutil
from importlib import import_module
from typing import get_args

import msgpack
import pytest
from msgspec import inspect

import ironkv
from ironkv.modules.shards.node import messages as between_shards
from ironkv.raft import messages as raft
from ironkv.replication.peers import wire
from ironkv.replication.peers.channel import Channel, PeerMessage
from tests.support.differing_replicas import check_repair_of_a_follower

LATER = [b"a field of a later version"]
SAMPLES = {
    inspect.IntType: 2,
    inspect.FloatType: 2.0,
    inspect.BoolType: True,
    inspect.BytesType: b"b",
    inspect.StrType: "s",
    inspect.AnyType: None,
    inspect.ListType: [],
    inspect.VarTupleType: [],
    inspect.DictType: {},
}


def sample(kind, more):
    """Return a value of this type as it travels, with all optional fields, and `more` behind them."""
    match kind:
        case inspect.StructType(tag=tag, fields=fields, array_like=True):
            return [*([] if tag is None else [tag]), *(sample(each.type, more) for each in fields), *more]
        case inspect.StructType(fields=fields):
            return {each.encode_name: sample(each.type, more) for each in fields}
        case inspect.NamedTupleType(fields=fields):
            return [sample(each.type, more) for each in fields]
        case inspect.TupleType(item_types=items):
            return [sample(item, more) for item in items]
        case inspect.UnionType(types=types):
            return sample(types[0], more)
        case inspect.EnumType(cls=enum):
            return next(iter(enum)).value
        case inspect.LiteralType(values=values):
            return values[0]
    return SAMPLES[type(kind)]


def parse(body):
    return wire.parse(msgpack.packb(body), "a", "b")


@pytest.mark.extended
def test_every_message_of_the_channel():
    for module in pkgutil.walk_packages(ironkv.__path__, "ironkv."):
        if not module.name.endswith("__main__"):
            import_module(module.name)
    kinds = PeerMessage.__subclasses__()
    assert len(kinds) >= 49
    received = []
    channel = Channel(None, lambda: None, "b")
    for kind in kinds:
        channel.on(kind, lambda peer, message: received.append(message))  # also checks that tags are unique
        channel.arrived("a", parse([9, *(sample(inspect.type_info(kind), more) for more in ([], LATER))]))
        assert type(received[-1]) is kind
        assert received.pop() == received.pop()


@pytest.mark.parametrize("kind", get_args(between_shards.Body.__value__))
def test_every_message_between_shards(kind):
    def decoded(more):
        envelope = sample(inspect.type_info(between_shards.Envelope), more)
        envelope[4] = sample(inspect.type_info(kind), more)
        return between_shards.decode_envelope(msgpack.packb(envelope))

    assert type(decoded(LATER).body) is kind
    assert decoded(LATER) == decoded([])


@pytest.mark.parametrize("content", wire._CONTENTS, ids=lambda content: content.__name__)
def test_every_raft_message(content):
    def decoded(more):
        return parse([1, 1.0, 2.0, 3, [sample(inspect.type_info(content), more)], *more])

    assert isinstance(decoded(LATER).messages[0], get_args(raft.Message.__value__))
    assert decoded(LATER) == decoded([])


@pytest.mark.parametrize(
    "frame",
    [
        wire.hello("cluster", "node", 7, b"nonce"),
        wire.busy_heartbeat(3),
        wire.proof(b"digest"),
        wire.membership_reply(1, "error"),
        wire.fragment(True, b"data", (1, 2)),
        wire.shard_message(b"data"),
    ],
    ids=lambda frame: f"kind {frame[wire.HEAD.size + 1]}",
)
def test_every_frame_of_fixed_length(frame):
    body = msgpack.unpackb(frame[wire.HEAD.size :])
    assert parse([*body, *LATER]) == parse(body)


def test_a_published_message():
    assert parse([12, 7, 0, [False, b"channel", b"text", *LATER]]).messages == [(False, b"channel", b"text")]


@pytest.mark.extended
def test_the_messages_of_comparisons_and_snapshot_transfers(make_cluster, monkeypatch):
    original = wire.snapshot_part
    monkeypatch.setattr(wire, "snapshot_part", lambda content: original([*content, *LATER]))
    check_repair_of_a_follower(make_cluster)
