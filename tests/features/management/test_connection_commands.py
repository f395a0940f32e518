"""Connection commands (HELLO, SELECT, CLIENT, RESET, QUIT), compared with a real Redis where possible."""

import pytest

from ironkv.state.commands.redis_version import REDIS_VERSION
from tests.features.session import Session
from tests.state.commands.oracle import Oracle
from tests.state.commands.wire import meaning
from tests.support.virtual_cluster import Cluster, VirtualNode

SAME = [
    "PING", "PING hello", "ping a b", "PING ", "ECHO hello", "ECHO", "ECHO a b",
    "AUTH secret", "AUTH default secret", "AUTH bob secret", "AUTH a b c", "AUTH",
    "SELECT 0", "SELECT 15", "SELECT 16", "SELECT -1", "SELECT x", "SELECT 1.5", "SELECT 99999999999",
    "SELECT 1 2", "SELECT", "HELLO x", "HELLO 1", "HELLO 4", "HELLO -1", "HELLO 2 FOO",
    "HELLO 2 AUTH default", "HELLO 2 AUTH bob secret", "HELLO 2 SETNAME a␣b", "HELLO 2 SETNAME",
    "HELLO 99999999999999999999", "RESET x", "RESET", "READONLY x",
    "READWRITE x", "TIME x", "ROLE x", "CLIENT", "CLIENT FOO",
    "CLIENT ID x", "CLIENT GETNAME",
    "CLIENT SETNAME", "CLIENT SETNAME me", "CLIENT SETNAME a␣b", "CLIENT SETNAME \x7f", "CLIENT SETNAME é",
    "CLIENT REPLY x", "CLIENT PAUSE 1 ALL x", "client unblock 1 error x",
    "CLIENT REPLY", "CLIENT NO-EVICT on", "CLIENT NO-EVICT OFF", "CLIENT NO-EVICT x",
    "CLIENT LIST FOO", "CLIENT LIST TYPE", "CLIENT LIST TYPE x", "CLIENT LIST TYPE master",
    "CLIENT LIST TYPE PUBSUB", "CLIENT LIST ID", "CLIENT LIST ID x", "CLIENT LIST ID 9999999",
    "CLIENT LIST TYPE normal x", "CLIENT KILL", "CLIENT KILL 1.2.3.4:5", "CLIENT KILL ID",
    "CLIENT KILL ID x", "CLIENT KILL ID 0", "CLIENT KILL ID -1", "CLIENT KILL ID 9999999",
    "CLIENT KILL TYPE x", "CLIENT KILL TYPE master", "CLIENT KILL TYPE pubsub", "CLIENT KILL USER bob",
    "CLIENT KILL ADDR 1.2.3.4:5", "CLIENT KILL LADDR 1.2.3.4:5", "CLIENT KILL SKIPME",
    "CLIENT KILL SKIPME x", "CLIENT KILL SKIPME yes ID 9999999", "CLIENT KILL FOO bar",
    "CLIENT KILL ID 1 FOO", "CLIENT GETREDIR", "CLIENT TRACKINGINFO", "CLIENT TRACKINGINFO x",
]  # fmt: skip


@pytest.mark.parametrize("proto", [2, 3])
def test_connection_commands_reply_as_in_redis(node: VirtualNode, oracle: Oracle, proto: int) -> None:
    for line in SAME:
        if line == "RESET" and proto == 3:
            continue  # it would switch the oracle's connection to RESP2
        args = [word.replace("␣", " ").encode() for word in line.split(" ")]
        assert Session(node, proto).ask(args) == oracle.ask(args, proto), line
        oracle.ask([b"SELECT", b"0"], proto)
        oracle.ask([b"CLIENT", b"SETNAME", b""], proto)


@pytest.mark.parametrize("wanted", [2, 3])
@pytest.mark.parametrize("before", [2, 3])
def test_hello_has_the_fields_and_order_of_redis(
    session: Session, oracle: Oracle, before: int, wanted: int
) -> None:
    session.client.proto = before
    args = [b"HELLO", b"%d" % wanted, b"AUTH", b"default", b"x", b"SETNAME", b"me"]
    ours = meaning(session.ask(args))
    theirs = meaning(oracle.ask(args, before))
    oracle.ask([b"HELLO", b"%d" % before], before)
    oracle.ask([b"CLIENT", b"SETNAME", b""], before)
    if wanted == 2:
        ours, theirs = (dict(zip(flat[::2], flat[1::2], strict=True)) for flat in (ours, theirs))
    expected = {
        **theirs,
        b"version": REDIS_VERSION.encode(),
        b"id": session.client.id,
        b"modules": session.do("MODULE LIST"),
    }
    assert list(ours) == list(theirs)
    assert ours == expected
    assert (session.client.proto, session.client.name) == (wanted, b"me")


def test_hello_without_arguments_changes_nothing(session: Session) -> None:
    session.client.proto = 3
    session.client.name = b"me"
    assert session.do("HELLO")[b"proto"] == 3
    assert (session.client.proto, session.client.name) == (3, b"me")


def test_rejected_hello_changes_nothing(session: Session) -> None:
    for line in ("HELLO 3 SETNAME me AUTH bob x", "HELLO 3 SETNAME me FOO", "HELLO 9 SETNAME me"):
        session.do(line)
        assert (session.client.proto, session.client.name) == (2, b"")


def test_hello_on_a_follower_reports_a_replica(cluster: Cluster) -> None:
    session = Session(cluster.followers()[0], 3)
    assert session.do("HELLO")[b"role"] == b"replica"


def test_readwrite_reverses_readonly(session: Session) -> None:
    assert session.do("READONLY") == b"OK"
    assert session.client.readonly
    assert session.do("READWRITE") == b"OK"
    assert not session.client.readonly


def test_reset_restores_the_initial_state(session: Session) -> None:
    for line in ("HELLO 3 SETNAME me", "SELECT 3", "READONLY", "CLIENT NO-TOUCH on"):
        session.do(line)
    assert session.do("RESET") == b"RESET"
    assert (session.client.proto, session.client.name, session.client.db_index, session.client.readonly) == (
        2,
        b"",
        0,
        False,
    )
    assert b" flags=N " in session.do("CLIENT INFO")


def test_quit_is_answered_before_the_connection_closes(session: Session) -> None:
    assert session.do("QUIT now") == b"OK"
    assert session.transport.closed
    assert not session.transport.aborted


def test_time_returns_seconds_and_microseconds(session: Session) -> None:
    seconds, microseconds = map(int, session.do("TIME"))
    assert 0 <= microseconds < 1_000_000
    assert 1000 * seconds + microseconds / 1000 == pytest.approx(session.node.wall_ms(), abs=1)


@pytest.mark.parametrize("request_", ["QUIT", "CLIENT KILL USER default SKIPME no"])
def test_connection_is_closed_even_without_a_last_reply(node: VirtualNode, request_: str) -> None:
    client = node.client()
    assert client.ask("CLIENT REPLY OFF", request_) == []
    assert client.transport.closed
