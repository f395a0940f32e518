"""CLIENT, for its own connection and for others. test_connection compares errors with Redis."""

import pytest

from tests.features.session import Session
from tests.state.commands.oracle import Oracle
from tests.state.commands.wire import meaning
from tests.support.virtual_cluster import VirtualNode


def fields(line: bytes) -> dict[str, str]:
    text = line.decode().removeprefix("txt:").strip()
    return dict(word.partition("=")[::2] for word in text.split(" "))


def test_client_info_has_the_fields_and_order_of_redis(session: Session, oracle: Oracle) -> None:
    theirs = fields(meaning(oracle.ask([b"CLIENT", b"INFO"])))
    ours = fields(session.do("CLIENT INFO"))
    assert set(ours) <= set(theirs)
    common = [name for name in theirs if name in ours]
    assert [name for name in ours if name in theirs] == common, "and in the same order"
    for name in ("name", "db", "sub", "psub", "multi", "user", "redir", "cmd"):
        assert ours[name] == theirs[name], name


def test_client_info_shows_all_properties_of_a_connection(node: VirtualNode) -> None:
    session = Session(node)
    for line in ("CLIENT SETNAME me", "CLIENT SETINFO lib-name redis-py", "CLIENT SETINFO LIB-VER 6.0"):
        assert session.do(line) == b"OK"
    for line in ("SELECT 3", "READONLY", "CLIENT NO-EVICT on", "CLIENT NO-TOUCH on", "HELLO 3"):
        session.do(line)
    node.cluster.advance(7_500)
    found = fields(session.do("CLIENT INFO"))
    expected = {
        "id": str(session.client.id), "addr": session.client.address, "laddr": "10.0.0.1:7000",
        "name": "me", "age": "7", "idle": "0", "flags": "reT", "db": "3", "qbuf": "26",
        "cmd": "client|info", "resp": "3", "lib-name": "redis-py", "lib-ver": "6.0",
    }  # fmt: skip
    assert {name: found[name] for name in expected} == expected
    node.cluster.advance(2_500)
    assert fields(Session(node).do(f"CLIENT LIST ID {session.client.id}"))["idle"] == "2"


def test_client_kill_selects_by_age(node: VirtualNode) -> None:
    old = Session(node)
    me = Session(node)
    node.cluster.advance(10_500)
    new = Session(node)
    assert me.do("CLIENT KILL MAXAGE 11") == 0
    assert me.do("CLIENT KILL MAXAGE 10") == 1
    assert (old.transport.aborted, new.transport.aborted) == (True, False)
    assert me.do("CLIENT KILL MAXAGE 0") == "ERR maxage should be greater than 0"


def test_client_list_selects_by_type_and_id(node: VirtualNode) -> None:
    one = Session(node)
    two = Session(node)

    def ids(line: str) -> list[int]:
        return [int(fields(row)["id"]) for row in one.do(line).splitlines()]

    assert ids("CLIENT LIST") == ids("CLIENT LIST TYPE normal") == [one.client.id, two.client.id]
    assert ids("CLIENT LIST TYPE replica") == ids("CLIENT LIST TYPE master") == []
    assert ids(f"CLIENT LIST ID {two.client.id} 99999 {one.client.id}") == [two.client.id, one.client.id]


def test_client_names_can_be_set_and_removed(session: Session) -> None:
    assert session.do("CLIENT GETNAME") is None
    assert session.do("CLIENT SETNAME me") == b"OK"
    assert session.do("CLIENT GETNAME") == b"me"
    assert session.ask([b"CLIENT", b"SETNAME", b""]) == b"+OK\r\n"
    assert session.do("CLIENT GETNAME") is None
    assert session.do("CLIENT ID") == session.client.id


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("CLIENT SETINFO foo bar", "ERR Unrecognized option 'foo'"),
        (
            "CLIENT SETINFO lib-name a␣b",
            "ERR lib-name cannot contain spaces, newlines or special characters.",
        ),
        (
            "CLIENT SETINFO LIB-ver a␣b",
            "ERR LIB-ver cannot contain spaces, newlines or special characters.",
        ),
        ("CLIENT SETINFO lib-name", "ERR wrong number of arguments for 'client|setinfo' command"),
        ("CLIENT NO-TOUCH maybe", "ERR syntax error"),
    ],
)
def test_errors_are_those_of_redis_7_2(session: Session, line: str, text: str) -> None:
    assert session.do(line) == text


def test_setinfo_with_an_empty_value_removes_the_entry(session: Session) -> None:
    session.do("CLIENT SETINFO lib-name x")
    assert session.ask([b"CLIENT", b"SETINFO", b"lib-name", b""]) == b"+OK\r\n"
    assert session.client.lib_name == b""


def test_client_reply_changes_the_reply_mode(session: Session) -> None:
    lines = ("SKIP", "PING", "PING", "OFF", "SKIP", "PING", "PING", "on")
    replies = [
        session.ask(([] if line == "PING" else [b"CLIENT", b"REPLY"]) + [line.encode()]) for line in lines
    ]
    assert replies == [b"", b"", b"+PONG\r\n", b"", b"", b"", b"", b"+OK\r\n"]


def test_client_kill_by_address_can_close_its_own_connection(node: VirtualNode) -> None:
    me = Session(node)
    other = Session(node)
    assert me.do(f"CLIENT KILL {other.client.address}") == b"OK"
    assert other.transport.aborted
    other.client.connection_lost(None)
    assert me.do(f"CLIENT KILL {other.client.address}") == "ERR No such client"
    assert me.do(f"CLIENT KILL {me.client.address}") == b"OK"
    assert me.transport.closed
    assert not me.transport.aborted, "the reply is sent first"


def test_client_kill_requires_that_all_filters_match(node: VirtualNode) -> None:
    me = Session(node)
    others = [Session(node) for _ in range(4)]
    assert me.do(f"CLIENT KILL ID {others[0].client.id} ADDR {others[1].client.address}") == 0, (
        "all filters must fit"
    )
    assert me.do(f"CLIENT KILL ID {others[0].client.id}") == 1
    others[0].client.connection_lost(None)
    assert me.do(f"CLIENT KILL ID {me.client.id}") == 0, "oneself is skipped"
    assert me.do("CLIENT KILL TYPE normal LADDR 10.0.0.1:7000 USER default") == 3
    assert all(other.transport.aborted for other in others)
    for other in others[1:]:
        other.client.connection_lost(None)
    assert not me.transport.closed
    assert me.do("CLIENT KILL TYPE normal SKIPME no") == 1
    assert me.transport.closed


def test_help_that_an_error_recommends_exists(session: Session) -> None:
    assert session.do("IRONKV HELP").endswith("Try COMMAND DOCS IRONKV.")
    assert session.do("COMMAND DOCS IRONKV")


def test_help_lists_only_existing_subcommands(session: Session) -> None:
    for container in ("CLIENT", "CONFIG", "COMMAND"):
        first, *lines = session.do(f"{container} HELP")
        assert first.decode() == f"{container} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"
        for line in lines:
            if not line.startswith((b" ", b"(")):
                word = line.split()[0].decode()
                assert not str(session.do(f"{container} {word}")).startswith("ERR unknown subcommand"), word
