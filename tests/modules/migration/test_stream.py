"""Parts of the replication stream: their boundaries, offsets and errors."""

import pytest

from ironkv.admin.client.connection import encode
from ironkv.modules.migration.node import stream as module
from ironkv.modules.migration.node.stream import ReplicationStream, StreamPart, Unusable
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.scripting.effects import SCRIPT


def wire(*lines: str) -> bytes:
    return b"".join(encode(line.split()) for line in lines)


def parts(stream: ReplicationStream, data: bytes) -> list[StreamPart]:
    return list(stream.feed(data))


def test_part_ends_at_the_last_complete_command() -> None:
    stream = ReplicationStream(100)
    whole = wire("SELECT 3", "SET a 1", "incr b")
    cut = wire("SET c 1")
    (part,) = parts(stream, whole + cut[:-3])
    assert part[:4] == (100, 100 + len(whole), 3, [3, [b"SET", b"a", b"1"], [b"INCR", b"b"]])
    assert stream.settled == part.end
    (part,) = parts(stream, cut[-3:])
    assert part[:4] == (100 + len(whole), 100 + len(whole + cut), 3, [[b"SET", b"c", b"1"]])


def test_bytes_may_be_split_anywhere() -> None:
    data = wire("SELECT 1", "MULTI", "SET a 1", "SELECT 2", "DEL b", "EXEC", "PING", "RPUSH c d e")
    for size in range(1, 12):
        stream = ReplicationStream(0)
        items = []
        for at in range(0, len(data), size):
            for part in parts(stream, data[at : at + size]):
                items += part.items
        assert items == [1, [b"SET", b"a", b"1"], 2, [b"DEL", b"b"], [b"RPUSH", b"c", b"d", b"e"]]
        assert stream.settled == len(data)


def test_transaction_is_never_divided(monkeypatch: pytest.MonkeyPatch) -> None:
    stream = ReplicationStream(0)
    head = wire("SET a 1", "MULTI", "SET b 1", "SET c 1", "SET d 1")
    assert parts(stream, head) == []
    assert stream.settled == 0, "a part of a transaction must not be acknowledged"
    (part,) = parts(stream, wire("EXEC"))
    assert len(part.items) == 4
    monkeypatch.setattr(module, "TRANSACTION_BYTES", 10)
    with pytest.raises(Unusable, match="transaction"):
        parts(stream, wire("MULTI", "SET a 123456789", "SET b 123456789"))


def test_heartbeats_move_the_offset_without_a_part() -> None:
    stream = ReplicationStream(7)
    data = wire("PING", "REPLCONF GETACK *")
    assert parts(stream, data) == []
    assert stream.settled == 7 + len(data)
    assert stream.wants_ack
    (part,) = parts(stream, wire("SET a 1"))
    assert part.begin == 7, "the state knows only offsets of parts"
    (part,) = parts(stream, wire("PING") * (module.IDLE_BYTES // 10))
    assert part.items == [], "the position in the log must not fall behind the source's backlog"


def test_messages_and_scripts() -> None:
    (part,) = parts(ReplicationStream(0), wire("PUBLISH news x", "SCRIPT LOAD x", "FUNCTION LOAD text"))
    assert part.messages == [[b"PUBLISH", b"news", b"x"]]
    assert part.items[0][0] == SCRIPT
    assert part.has_code
    assert part.items[1:] == [[b"FUNCTION", b"LOAD", b"text"]]


@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("NOSUCH a", "NOSUCH"), ("SET a", "SET"), ("SET a 1 WRONG", "SET"), ("GET a", "GET"),
        ("EVAL x 0", "EVAL"), ("SELECT 16", "SELECT"), ("EXEC", "EXEC"), ("IRONKV FOLLOW a 1", "IRONKV"),
        ("ACL SETUSER x", "ACL"),
    ],
)  # fmt: skip
def test_command_that_cannot_be_applied_stops_with_its_name_and_offset(line: str, name: str) -> None:
    stream = ReplicationStream(50)
    before = wire("SET a 1")
    with pytest.raises(Unusable, match=f"{name} at offset {50 + len(before)}"):
        parts(stream, before + wire(line))


@pytest.mark.parametrize("data", [b"*1\r\n+PING\r\n", b"*9999999999\r\n", b"*1\r\n$-5\r\n", b"x" * 70_000])
def test_damaged_stream_stops_with_the_offset(data: bytes) -> None:
    with pytest.raises(Unusable, match="after offset 50 "):
        parts(ReplicationStream(50), data)
