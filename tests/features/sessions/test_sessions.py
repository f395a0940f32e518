"""Sessions as a proxy uses them, on the client port."""

import pytest

from ironkv.features.sessions import sessions
from ironkv.state.machine import receipts
from ironkv.state.tables import sessions as table
from ironkv.state.tables.sessions import Sessions, Ticket
from tests.support.sessions import Sender
from tests.support.sessions import cluster as cluster
from tests.support.virtual_cluster import Client, Cluster, Maker


def test_every_node_names_the_leader_without_a_login(cluster: Cluster) -> None:
    cluster.leader().client().ask("CONFIG SET requirepass pw")
    [[term, leader, me, level, members, *_]] = cluster.nodes["node2"].client().ask("IRONKV LEADER")
    assert (term, leader, me, len(members)) == (cluster.leader().core.term, b"node1", b"node2", 3)
    assert level >= 3


def test_next_leader_has_all_replies_up_to_the_last_write(cluster: Cluster) -> None:
    sender = Sender(cluster)
    run = [
        "GET n",
        "NOPE",
        "MULTI",
        "INCR n",
        "GET n",
        "EXEC",
        "GET n",
        "PUBLISH c m",
        "SELECT 1",
        "INCR n",
        "GET n",
    ]
    client = sender.client()
    client.ask(sender.head(1, len(run) - 1), *run)
    cluster.elect("node2")
    [kept] = sender.client().ask(sender.resume(1))
    assert b"+OK\r\n" + b"".join(kept) + b"$1\r\n1\r\n" == client.transport.sent


@pytest.mark.parametrize(
    "requests", [["INCR n"], ["GET n", "INCR n", "GET n"], ["MULTI", "INCR n", "EXEC"], ["BLPOP jobs 0"]]
)
def test_the_output_of_a_short_group_leaves_once(cluster: Cluster, requests: list[str]) -> None:
    sender = Sender(cluster)
    sender.client().ask("RPUSH jobs a")
    client = sender.client()
    assert len(client.ask(sender.head(1, len(requests)), *requests)) == 1 + len(requests)
    assert client.transport.writes == 1


def test_a_large_reply_does_not_wait_for_the_write_behind_it(cluster: Cluster) -> None:
    sender = Sender(cluster)
    sender.client().ask("SETRANGE large 99999 x")
    cluster.automatic_disk = False
    replies = sender.client().ask(sender.head(1, 2), "GET large", "INCR n")
    assert [len(reply) for reply in replies] == [2, 100_000]


def test_a_reply_does_not_wait_for_a_blocked_command_behind_it(cluster: Cluster) -> None:
    sender = Sender(cluster)
    assert sender.client().ask(sender.head(1, 2), "GET n", "BLPOP jobs 0") == [b"OK", None]


def test_an_invalidation_does_not_wait_for_the_replies_of_a_group(cluster: Cluster) -> None:
    sender = Sender(cluster)
    client = sender.client()
    client.ask("HELLO 3", "CLIENT TRACKING ON", "GET cached")
    cluster.automatic_disk = False
    sender.client().ask("SET cached 1")
    assert client.ask(sender.head(1, 1), "INCR n") == []
    for node in cluster.nodes.values():
        node.finish()
    cluster.settle()
    assert client.take() == [b"OK", [b"invalidate", [b"cached"]]]


def test_read_of_an_expired_key_is_kept(cluster: Cluster) -> None:
    sender = Sender(cluster)
    cluster.leader().driver.expires_actively = False
    sender.client().ask("SET k v PX 10")
    cluster.advance(20)
    assert sender.client().ask(sender.head(1, 2), "GET k", "INCR k") == [b"OK", None, 1]
    assert sender.client().ask(sender.resume(1)) == [[b"$-1\r\n", b":1\r\n"]]


def test_resume_waits_for_the_writes_in_flight_and_ends_the_run(cluster: Cluster) -> None:
    sender = Sender(cluster)
    old = sender.client().send(sender.head(1, 3), "INCR n", "BLPOP l 0", "INCR n")
    assert sender.client().ask(sender.resume(1)) == [[b":1\r\n"]]
    assert old.transport.closed
    assert sender.client().ask("RPUSH l x", "GET n", "LLEN l") == [1, b"1", 1]


def test_a_logged_attempt_that_finds_nothing_keeps_no_reply(cluster: Cluster) -> None:
    """Otherwise the next leader would answer BLPOP with nil. Behind a write, the first attempt is logged."""
    sender = Sender(cluster)
    assert sender.client().ask(sender.head(1, 2), "INCR n", "BLPOP l 0") == [b"OK", 1]
    cluster.elect("node2")
    assert sender.client().ask(sender.resume(1)) == [[b":1\r\n"]]


@pytest.mark.parametrize("why", ["resumed", "other term", "ended", "subscriber", "arity"])
def test_nothing_runs_behind_a_refused_head(cluster: Cluster, why: str) -> None:
    sender = Sender(cluster)
    head = sender.head(1, 1)
    before = []
    if why == "resumed":
        assert sender.client().ask(sender.resume(1)) == [[]]
    elif why == "other term":
        cluster.elect("node2")
        cluster.elect("node1")
    elif why == "ended":
        head = head.replace(sender.session, "other")
    elif why == "subscriber":
        before = ["SUBSCRIBE c"]
    else:
        head += " 1"
    client = sender.client()
    assert client.ask(*before, head, "RESET", "INCR n")[-1].startswith("-")
    assert client.transport.closed
    assert sender.client().ask("GET n") == [None]


def test_rate_limit_refuses_the_requests_and_not_their_head(make_cluster: Maker) -> None:
    cluster = make_cluster(rate_limit_address_commands=1).boot()
    cluster.elect("node1")
    sender = Sender(cluster)
    assert sender.client().ask(sender.head(1, 1), "INCR n") == [b"OK", 1], "the head takes no token"
    head, reply = sender.client().ask(sender.head(2, 1), "INCR n")
    assert (head, reply[:8]) == (b"OK", "-LIMITED")


def test_deposed_leader_ends_the_run_with_unknown_and_closes(cluster: Cluster) -> None:
    sender = Sender(cluster)
    client = sender.client()
    assert client.ask(sender.head(1, 1), "BLPOP l 0") == []
    cluster.elect("node2")
    assert [reply[:8] for reply in client.take()] == [b"OK", "-UNKNOWN"]
    assert client.transport.closed


def test_session_needs_a_login_and_no_permission(cluster: Cluster) -> None:
    sender = Sender(cluster)
    admin = cluster.leader().client()
    admin.ask(
        "ACL SETUSER app on >pw ~* +incr", "ACL SETUSER other on >pw ~* +@all", "CONFIG SET requirepass pw"
    )
    for request in ("IRONKV SESSION-OPEN", sender.head(1, 1), sender.resume(1)):
        assert sender.client().ask(request)[0].startswith("-NOAUTH")
    assert sender.client().ask("AUTH app pw", sender.head(1, 1), "INCR n") == [b"OK", b"OK", 1]
    assert sender.client().ask("AUTH other pw", sender.resume(1))[1].startswith("-NOPERM")
    assert sender.client().ask("AUTH app pw", sender.resume(1)) == [b"OK", [b":1\r\n"]]


def test_id_of_a_session_is_not_shown_to_others(cluster: Cluster) -> None:
    sender = Sender(cluster)
    monitor = cluster.leader().client()
    sender.client().ask("CONFIG SET slowlog-log-slower-than 0")
    monitor.ask("MONITOR")
    sender.client().ask(sender.head(1, 1), "INCR n", sender.resume(1))
    assert sender.session not in repr([monitor.take(), sender.client().ask("SLOWLOG GET")])


def test_idle_session_ends_but_not_one_with_a_blocked_run(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "IDLE_MS", 1_000)
    idle = Sender(cluster)
    blocked = Sender(cluster)
    blocked.client().ask(blocked.head(1, 1), "BLPOP l 0")
    cluster.advance(4_000)
    assert idle.client().ask(idle.resume(1))[0].startswith("-NOSESSION")
    assert blocked.client().ask(blocked.resume(1)) == [[]]


def test_number_of_sessions_is_limited(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "SESSIONS_MAX", 1)
    assert Sender(cluster).client().ask("IRONKV SESSION-OPEN") == ["-ERR max number of sessions reached"]


def test_dropped_replies_leave_their_number(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table, "KEPT_BYTES", 2_000)
    kept, (old, new) = Sessions(), (Ticket(b"s", slot, 7) for slot in range(2))
    kept.open(b"s", 1_000)
    for ticket in (old, new):
        kept.keep(ticket, b"user", 0, [bytes(900), b"+OK"], 1)
        kept.trim(1)
    for each in (kept, Sessions.from_plain(kept.plain())):
        assert [each.newest(ticket).kept for ticket in (old, new)] == [[None, None], [bytes(900), b"+OK"]]
        assert each.bytes == kept.bytes <= 2_000
    kept.keep(old, b"user", 2, [b":3"], 2)
    kept.trim(1 + table.KEPT_MS)
    assert [kept.newest(ticket).kept for ticket in (old, new)] == [[None, None, b":3"], [None, None]]


def test_a_reply_that_has_expired_is_still_reported(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The proxy is cut off while the leader gives a job to its worker. Other clients keep writing."""
    monkeypatch.setattr(table, "KEPT_MS", 100)
    sender = Sender(cluster)
    sender.client().ask(sender.head(1, 1), "BLPOP jobs 0")
    sender.client().ask("RPUSH jobs j")
    cluster.advance(200)
    sender.client().ask("INCR n")
    cluster.elect("node2")
    assert sender.client().ask(sender.resume(1)) == [[b"*2\r\n$4\r\njobs\r\n$1\r\nj\r\n"]]
    sender.client().ask(sender.head(2, 1), "INCR n")
    assert sender.client().ask(sender.resume(2)) == [[b":2\r\n"]]


def test_expired_replies_are_bounded_and_not_replicated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table, "EXPIRED_BYTES", 3_000)
    kept = Sessions()
    kept.open(b"s", 1_000)
    tickets = [Ticket(b"s", lane, 7) for lane in range(3)]
    for ticket in tickets:
        kept.keep(ticket, b"user", 0, [bytes(900)], 1)
    kept.trim(1 + table.KEPT_MS)
    assert [kept.expired(ticket) is not None for ticket in tickets] == [False, True, True]
    restored = Sessions.from_plain(kept.plain())
    assert [restored.newest(ticket).kept for ticket in tickets] == [[None]] * 3
    assert restored.bytes == kept.bytes
    kept.end([b"s"])
    assert not any(map(kept.expired, tickets))


def test_replicas_copy_no_more_replies_of_an_entry_than_they_can_keep(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else a pipeline of 100 kB takes gigabytes on each replica, and again at each replay."""
    monkeypatch.setattr(receipts, "KEPT_BYTES", 2_500)
    sender = Sender(cluster)
    sender.client().ask("SETRANGE big 999 x")
    sender.client().ask(sender.head(1, 11), *["GETEX big PERSIST"] * 10, "LPOP none")
    [kept] = sender.client().ask(sender.resume(1))
    assert [wire is not None for wire in kept] == [True] * 2 + [False] * 8 + [True]


def test_entry_holds_no_more_replies_than_replicas_can_keep(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(receipts, "KEPT_BYTES", 25_000)
    sender = Sender(cluster)
    core = cluster.leader().core
    sender.client().ask("SETRANGE big 9999 x")
    for slot in range(10):
        sender.client().send(
            f"IRONKV SESSION-RUN {sender.session} {core.term} {slot} 1 2", "GET big", "INCR n"
        )
    cluster.settle()
    assert 20_000 < cluster.leader().group.keyspace.tables.sessions.bytes < 30_000


@pytest.mark.parametrize("shares", [1, 2])
def test_large_replies_have_a_limit_for_each_user_and_one_for_all(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, shares: int
) -> None:
    monkeypatch.setattr(receipts, "IN_FLIGHT_BYTES", 0)
    monkeypatch.setattr(receipts, "IN_FLIGHT_SHARES", shares)
    sender = Sender(cluster)
    cluster.leader().client().ask("SETRANGE big 1499999 x", "ACL SETUSER other on >p ~* +@all")
    term = cluster.leader().core.term

    def begin(lane: int, client: Client) -> Client:
        client.ask(f"IRONKV SESSION-RUN {sender.session} {term} {lane} {lane + 1} 2", "GET big")
        return client

    def is_kept(lane: int, client: Client) -> bool:
        client.ask("INCR n")
        [[value, count]] = client.ask(f"IRONKV SESSION-RESUME {sender.session} {lane} {lane + 1}")
        assert count is not None
        return value is not None

    other = sender.client()
    other.ask("AUTH other p")
    clients = [begin(lane, sender.client()) for lane in range(3)] + [begin(3, other)]
    assert [is_kept(lane, clients[lane]) for lane in (1, 2, 3)] == [True, False, shares == 2]
    clients[0].connection.kill()
    later = {lane: begin(lane, sender.client()) for lane in (4, 5)}
    assert all(is_kept(lane, client) for lane, client in later.items()), "ended groups count no longer"


def test_replies_that_wait_for_a_receipt_count_as_memory_of_the_client(cluster: Cluster) -> None:
    sender = Sender(cluster)
    client = sender.client()
    client.ask(sender.head(2, sessions.GROUP_MAX), *["PING"] * 100)
    assert client.connection.memory > 10_000, "it counts for maxmemory-clients"


def test_small_reply_is_kept_behind_a_spent_budget(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(receipts, "LOGGED_REPLIES", 0)
    sender = Sender(cluster)
    sender.client().ask("SETRANGE big 999 x")
    sender.client().ask(sender.head(1, 4), "INCR n", "GET big", "GET n", "INCR n")
    assert sender.client().ask(sender.resume(1)) == [[b":1\r\n", None, b"$1\r\n1\r\n", b":2\r\n"]]
