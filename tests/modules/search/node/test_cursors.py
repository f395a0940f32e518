"""A cursor gives all its rows to its own user, or an error: by every way, and through faults."""

import sys
from typing import Any

import pytest

from ironkv.interruption import reader_of
from ironkv.modules.search.node import cursors
from ironkv.modules.search.state.aggregation import pages
from ironkv.resp.replies import ENCODERS, ByProtocol
from ironkv.server.client import Client as ServedClient
from tests.modules.search.node.requests import CREATE, fill, info
from tests.support.virtual_cluster import Client, Cluster, Maker
from tests.support.virtual_proxy import VirtualProxy

OPEN = "FT.AGGREGATE i * LOAD 1 n WITHCURSOR COUNT 2"
NOT_FOUND = "Cursor not found"


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    made = make_cluster(3, on_follower_write="forward").boot()
    client = made.elect().client()
    assert client.ask(CREATE) == [b"OK"]
    fill(client, 7)
    made.advance(100)
    return made


@pytest.fixture
def leader(cluster: Cluster) -> Client:
    return cluster.leader().client()


@pytest.fixture(params=("leader", "follower", "proxy"))
def client(request: pytest.FixtureRequest, cluster: Cluster) -> Any:
    if request.param == "proxy":
        return VirtualProxy(cluster).client()
    return (cluster.leader() if request.param == "leader" else cluster.followers()[0]).client()


def read(id_: int) -> str:
    return f"FT.CURSOR READ i {id_}"


def numbers(reply: Any) -> list[int]:
    return [int(row[1]) for row in reply[0][1:]]


def one(client: Client, request: str) -> Any:
    (reply,) = client.ask(request)
    return reply


def drained(client: Client, reply: Any, way: str = "{}") -> list[int]:
    found = numbers(reply)
    while reply[1]:
        reply = asked(client, way, read(reply[1]))
        found += numbers(reply)
    return found


def asked(client: Client, way: str, request: str) -> Any:
    """Send a request among others, and return its reply."""
    lines = way.split(";")
    replies = client.ask(*(line.format(request) for line in lines))
    if lines[-1] == "EXEC":
        return replies[-1][lines.index("{}") - 1]
    return replies[lines.index("{}")]


WAYS = ("{}", "SET a 1;{}", "SET a 1;{};INCR b", "MULTI;{};EXEC", "MULTI;SET a 1;{};INCR b;EXEC")


def test_a_cursor_gives_all_rows_however_it_is_opened_and_read(client: Client, cluster: Cluster) -> None:
    for opening in WAYS:
        for reading in WAYS:
            assert drained(client, asked(client, opening, OPEN), reading) == [*range(7)], (opening, reading)
    assert {info(node.client())["search_cursors"] for node in cluster.nodes.values()} == {"0"}


def test_the_rows_are_those_of_the_state_on_which_the_aggregation_ran(client: Client) -> None:
    reply = asked(client, "MULTI;HSET d:7 n 7;{};DEL d:5;EXEC", OPEN)
    client.ask("DEL d:6", "HSET d:4 n 44")
    assert drained(client, reply) == [*range(8)]


def test_pages(leader: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    assert one(leader, "FT.AGGREGATE i @n:[1,1] LOAD 1 n WITHCURSOR") == [[1, [b"n", b"1"]], 0]
    assert one(leader, "FT.AGGREGATE i @n:[9,9] WITHCURSOR") == [[0], 0]
    second = one(leader, read(one(leader, OPEN)[1]) + " COUNT 1")
    third = one(leader, read(second[1]))
    assert (numbers(second), numbers(third)) == ([2], [3])
    monkeypatch.setattr(pages, "PAGE_BYTES_MAX", 1)
    assert numbers(one(leader, read(third[1]) + " COUNT 9")) == [4]
    leader.ask("HELLO 3")
    page, id_ = one(leader, read(one(leader, OPEN)[1]))
    assert page[b"results"] == [{b"extra_attributes": {b"n": b"1"}, b"values": []}]
    assert 0 < id_ < 2**53


def test_a_page_counts_the_memory_of_its_reply(leader: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pages, "PAGE_BYTES_MAX", 1_000)
    page, _ = one(leader, "FT.AGGREGATE i * WITHCURSOR")
    assert page == [2, [], []]


@pytest.mark.parametrize("request_", [OPEN, "FT.CURSOR READ i {}", "JSON.TYPE doc $.*"])
def test_a_reply_of_any_form_counts_as_output(
    leader: Client, request_: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a client that never reads is not paused, and its pipeline fills the memory."""
    leader.ask("JSON.SET doc $ [1,2,3]")
    request_ = request_.format(one(leader, OPEN)[1])
    sizes = []
    answer = ServedClient.answer
    monkeypatch.setattr(ServedClient, "answer", lambda *call: sizes.append(size := answer(*call)) or size)
    leader.ask(request_)
    assert sum(sizes) > 20


def test_a_transaction_encodes_its_pages_while_its_time_is_measured(
    leader: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_measured = []
    encode = ENCODERS[ByProtocol]

    def noted(*call: Any) -> None:
        is_measured.append(reader_of(sys._getframe()) is not None)
        encode(*call)

    id_ = one(leader, OPEN)[1]
    monkeypatch.setitem(ENCODERS, ByProtocol, noted)
    leader.ask("MULTI", OPEN, read(id_), "EXEC")
    assert is_measured == [True, True]


def test_del_and_errors(client: Client) -> None:
    id_ = asked(client, WAYS[1], OPEN)[1]
    replies = client.ask(
        "FT.CURSOR READ i x", f"{read(id_)} COUNT x", f"{read(id_)} MORE 1", f"FT.CURSOR READ none {id_}",
        f"FT.CURSOR DEL i {id_}", f"FT.CURSOR DEL i {id_}", read(id_),
    )  # fmt: skip
    assert replies.pop(4) == b"OK"
    assert [str(each).removeprefix("-") for each in replies] == [
        "Bad cursor ID", "Bad value for COUNT: `x`", "Unknown argument `MORE`", "none: no such index",
        "Cursor does not exist", f"Cursor not found, id: {id_}",
    ]  # fmt: skip


def test_a_repeated_read_never_skips_a_page(leader: Client, cluster: Cluster) -> None:
    first_id = one(leader, OPEN)[1]
    assert numbers(one(leader, read(first_id))) == [2, 3]
    # On a new connection, the client may not have got that reply. On the same connection, it has.
    assert NOT_FOUND in str(one(cluster.leader().client(), read(first_id)))
    assert numbers(one(leader, read(first_id))) == [4, 5]
    assert one(cluster.leader().client(), f"FT.CURSOR DEL i {first_id}") == b"OK"


def test_a_transaction_that_begins_again_reads_and_opens_once(leader: Client, cluster: Cluster) -> None:
    id_ = one(leader, OPEN)[1]
    leader.ask("SET gone 1 PX 1")
    cluster.advance(2)
    page, _, gone = leader.ask("MULTI", read(id_), OPEN, "GET gone", "EXEC")[-1]
    assert (numbers(page), gone) == ([2, 3], None)
    assert info(leader)["search_cursors"] == "2"


@pytest.mark.parametrize("way", ["follower", "proxy"])
def test_after_a_failover_a_cursor_is_not_found(way: str, cluster: Cluster) -> None:
    follower, successor = cluster.followers()
    client: Any = VirtualProxy(cluster).client() if way == "proxy" else follower.client()
    id_ = asked(client, WAYS[-1], OPEN)[1]
    assert one(successor.client(), OPEN)[1]  # a counter would give the same id
    cluster.crash(cluster.leader().id)
    cluster.elect(successor.id)
    client.send(read(id_))
    cluster.advance(3_000)
    assert NOT_FOUND in str(*client.take())


def test_a_cursor_needs_its_user_its_index_and_access_to_it(leader: Client, cluster: Cluster) -> None:
    leader.ask("ACL SETUSER reader on nopass +@read ~d:*", CREATE.replace(" i ", " other "))
    cluster.advance(100)
    reader = cluster.leader().client()
    id_ = reader.ask("AUTH reader x", OPEN)[1][1]
    assert NOT_FOUND in str(one(leader, read(id_)))
    assert "does not exist" in str(one(leader, f"FT.CURSOR DEL i {id_}"))
    assert NOT_FOUND in str(one(reader, f"FT.CURSOR READ other {id_}"))
    id_ = one(reader, read(id_))[1]
    leader.ask("ACL SETUSER reader resetkeys ~x:*")
    cluster.advance(100)
    assert "NOPERM" in str(one(reader, read(id_)))
    leader.ask("FT.DROPINDEX i", CREATE.replace("d:", "x:"))
    assert NOT_FOUND in str(one(reader, read(id_)))


def test_an_idle_cursor_ends(leader: Client, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cursors, "IDLE_MAX_MS", 1_000)
    short, long = (one(leader, f"{OPEN} MAXIDLE {ms}")[1] for ms in (100, 10**9))
    cluster.advance(600)
    assert NOT_FOUND in str(one(leader, read(short)))
    long = one(leader, read(long))[1]
    cluster.advance(600)
    assert one(leader, read(long))[1]
    cluster.advance(2_200)
    assert (info(leader)["search_cursors"], info(leader)["search_used_memory_cursors"]) == ("0", "0")


@pytest.mark.sweep
@pytest.mark.parametrize("limit", ["CURSORS_MAX", "BYTES_MAX", "MAXMEMORY_SHARE"])
def test_one_user_gets_half_of_each_limit(
    limit: str, leader: Client, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader.ask(*(f"ACL SETUSER {name} on nopass +@all ~*" for name in "ab"), f"CONFIG SET maxmemory {2**27}")
    cluster.advance(100)
    id_ = one(leader, OPEN)[1]
    size = int(info(leader)["search_used_memory_cursors"])
    room = {"CURSORS_MAX": 2, "BYTES_MAX": 2 * size, "MAXMEMORY_SHARE": 2 * size / 2**27}
    monkeypatch.setattr(cursors, limit, room[limit])
    complaint = "too many open cursors" if limit == "CURSORS_MAX" else "OOM"
    assert complaint in str(one(leader, OPEN))
    other = cluster.leader().client()
    assert other.ask("AUTH a x", OPEN)[1][1]
    assert complaint in str(other.ask("AUTH b x", OPEN)[1])
    leader.ask(f"FT.CURSOR DEL i {id_}")
    assert one(other, OPEN)[1]
