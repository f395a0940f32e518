"""MULTI, EXEC and WATCH on real nodes in virtual time.

A transaction runs completely or not at all, and does not run if a watched key changed.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.features.transactions.queue import TransactionQueue
from ironkv.state.commands.table import Command
from tests.support.virtual_cluster import Client, Cluster, Maker, VirtualNode, clusters

ABORTED = "-EXECABORT Transaction discarded because of previous errors."


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Maker]:
    yield from clusters(tmp_path)


@pytest.fixture
def leader(make: Maker) -> VirtualNode:
    cluster: Cluster = make().boot()
    return cluster.elect()


def value(node: VirtualNode, key: bytes, index: int = 0) -> bytes | None:
    return node.keyspace.database(index).values and node.keyspace.database(index).string(key)


# -- contents of a transaction


def test_exec_returns_one_array_and_logs_one_entry(leader: VirtualNode) -> None:
    client = leader.client()
    before = leader.state_machine.applied
    replies = client.ask("MULTI", "SET a 1", "INCR a", "GET a", "INCR b", "PING", "LPUSH a x", "EXEC")
    assert replies[:7] == [b"OK", *[b"QUEUED"] * 6]
    assert [str(reply) for reply in replies[7][:5]] == ["b'OK'", "2", "b'2'", "1", "b'PONG'"]
    assert "WRONGTYPE" in str(replies[7][5])
    assert leader.state_machine.applied == before + 1
    leader.cluster.advance(100)
    assert [value(node, b"a") for node in leader.cluster.nodes.values()] == [b"2"] * 3


def test_select_in_a_transaction_applies_inside_and_after_it(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask(
        "SET a zero", "MULTI", "SET a first", "SELECT 3", "SET a third", "GET a", "EXEC", "GET a", "SET b 1"
    )
    assert client.replies[-3:] == [[b"OK", b"OK", b"OK", b"third"], b"third", b"OK"]
    leader.cluster.advance(100)
    for node in leader.cluster.nodes.values():
        assert (value(node, b"a"), value(node, b"a", 3), value(node, b"b", 3)) == (b"first", b"third", b"1")


def test_a_malformed_write_fails_alone_and_is_not_logged(leader: VirtualNode) -> None:
    client = leader.client()
    *_, replies = client.ask("MULTI", "SET a 1 PX nonsense", "SET b 1", "SELECT 99", "INCR a", "EXEC")
    assert [str(reply) for reply in replies] == [
        "ERR value is not an integer or out of range", "b'OK'", "ERR DB index is out of range", "1",
    ]  # fmt: skip


def test_transaction_holds_ten_thousand_commands(leader: VirtualNode) -> None:
    client = leader.client()
    before = leader.state_machine.applied
    *_, replies = client.ask("MULTI", *["INCR a"] * 10_000, "EXEC")
    assert replies == list(range(1, 10_001))
    assert leader.state_machine.applied == before + 1


def test_pipeline_holds_many_transactions(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask(*["MULTI", "INCR a", "EXEC", "GET a", "INCR a"] * 2000)
    replies = client.replies
    assert len(replies) == 10_000
    assert replies[2::5] == [[2 * n + 1] for n in range(2000)]
    assert replies[3::5] == [b"%d" % (2 * n + 1) for n in range(2000)]


def test_transactions_keep_the_order_of_a_pipeline(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask(
        "SET a 1", "MULTI", "GET a", "EXEC", "MULTI", "EXEC", "INCR a", "MULTI", "INCR a", "EXEC", "GET a"
    )
    assert client.replies == [b"OK", b"OK", b"QUEUED", [b"1"], b"OK", [], 2, b"OK", b"QUEUED", [3], b"3"]


def test_readonly_transactions_are_not_logged(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("SET a 1")
    before = leader.state_machine.applied
    assert client.ask("MULTI", "GET a", "ECHO x", "EXEC")[-1] == [b"1", b"x"]
    assert leader.state_machine.applied == before


def test_followers_run_readonly_transactions(leader: VirtualNode) -> None:
    leader.client().ask("SET a 1")
    follower = leader.cluster.followers()[0].client()
    follower.ask("MULTI", "GET a", "EXEC", "PING")
    leader.cluster.advance(200)
    assert follower.replies + follower.take() == [b"OK", b"QUEUED", [b"1"], b"PONG"]


def test_transactions_do_not_see_expired_keys(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("SET a 1 PX 50")
    leader.cluster.now += 60
    assert client.ask("MULTI", "CLIENT SETNAME x", "GET a", "EXEC")[-1] == [b"OK", None]


def test_command_refused_when_queued_aborts_the_transaction(leader: VirtualNode) -> None:
    client = leader.client()
    replies = client.ask("MULTI", "NOPE", "SET a 1", "EXEC", "GET a", "EXEC", "DISCARD")
    assert replies[1].startswith("-ERR unknown command")
    assert replies[2:] == [b"QUEUED", ABORTED, None, "-ERR EXEC without MULTI", "-ERR DISCARD without MULTI"]


def test_multi_and_watch_are_refused_inside_a_transaction(leader: VirtualNode) -> None:
    client = leader.client()
    replies = client.ask(
        "MULTI", "MULTI", "WATCH a", "SET a 1", "EXEC x", "MULTI", "SET a 2", "DISCARD", "GET a"
    )
    assert replies == [
        b"OK", "-ERR MULTI calls can not be nested", "-ERR WATCH inside MULTI is not allowed", b"QUEUED",
        "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
        b"OK", b"QUEUED", b"OK", None,
    ]  # fmt: skip


def test_reset_and_quit_are_not_queued(leader: VirtualNode) -> None:
    client = leader.client()
    assert client.ask("SET a 1", "MULTI", "INCR a", "RESET", "GET a", "EXEC") == [
        b"OK", b"OK", b"QUEUED", b"RESET", b"1", "-ERR EXEC without MULTI",
    ]  # fmt: skip
    assert client.ask("MULTI", "INCR a", "QUIT", "EXEC") == [b"OK", b"QUEUED", b"OK"]
    assert client.transport.closed


def test_a_follower_refuses_writes_when_they_are_queued(leader: VirtualNode) -> None:
    follower = leader.cluster.followers()[0].client()
    replies = follower.ask("MULTI", "SET a 1", "GET a", "EXEC", "WATCH a", "EXEC")
    assert replies[1].startswith("-NOTLEADER")
    assert replies[2:4] == [b"QUEUED", ABORTED]
    assert replies[4].startswith("-NOTLEADER")
    assert replies[5] == "-ERR EXEC without MULTI"


def test_queued_commands_are_limited_in_bytes(make: Maker) -> None:
    leader = make(1, client_query_buffer_limit=1 << 20).boot().elect()
    client = leader.client()
    for _ in range(40):
        client.ask("MULTI" if client.connection.state(TransactionQueue) is None else "SET a " + "x" * 100_000)
    queue = client.connection.state(TransactionQueue)
    assert queue is not None
    assert sum(len(args[2]) for _, args in queue.commands) < 1 << 20
    assert client.replies[-1].startswith("-ERR the transaction is larger")
    assert client.ask("EXEC", "PING") == [ABORTED, b"PONG"]


def test_client_list_shows_transactions(leader: VirtualNode) -> None:
    client = leader.client()
    other = leader.client()
    client.ask("WATCH a b", "MULTI", "SET a 1")
    line = next(line for line in other.ask("CLIENT LIST")[0].splitlines() if b"multi=1" in line)
    assert b"flags=x " in line
    other.ask("SET b 1")
    assert any(b"flags=xd " in line for line in other.ask("CLIENT LIST")[0].splitlines())


# -- WATCH


def transaction(client: Client) -> object:
    """Run a transaction that sets `done`, and return the reply of EXEC."""
    return client.ask("MULTI", "SET done 1", "EXEC")[-1]


TOUCHES = [
    "SET w 2", "DEL w", "EXPIRE w 100", "APPEND w x", "RENAME w v", "RENAME v w", "FLUSHALL", "FLUSHDB",
    "SWAPDB 0 1", "MSET x 1 w 1", "COPY v w REPLACE", "MOVE w 5", "GETDEL w",
]  # fmt: skip
SPARES = [
    "SET x 1",
    "SETNX w 1",
    "PERSIST w",
    "GETEX w",
    "SET w 1 XX GET NX",
    "SREM no x",
    "SWAPDB 3 4",
    "GET w",
]  # fmt: skip


@pytest.mark.sweep
@pytest.mark.parametrize("line", TOUCHES)
def test_change_of_a_watched_key_aborts_exec(leader: VirtualNode, line: str) -> None:
    client = leader.client()
    other = leader.client()
    other.ask("SET w 1", "SET v 1")
    client.ask("WATCH w")
    other.ask(line)
    assert transaction(client) is None
    assert transaction(client) == [b"OK"], "only the next EXEC is concerned"


@pytest.mark.sweep
@pytest.mark.parametrize("line", SPARES)
def test_commands_without_a_change_do_not_abort_exec(leader: VirtualNode, line: str) -> None:
    client = leader.client()
    other = leader.client()
    other.ask("SET w 1", "SET v 1")
    client.ask("WATCH w")
    other.ask(line)
    assert transaction(client) == [b"OK"]


def test_flushall_does_not_change_a_missing_watched_key(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("WATCH no")
    leader.client().ask("FLUSHALL")
    assert transaction(client) == [b"OK"]


def test_unwatch_discard_and_reset_remove_watches(leader: VirtualNode) -> None:
    client = leader.client()
    other = leader.client()
    for forget in (["UNWATCH"], ["MULTI", "DISCARD"], ["RESET"]):
        client.ask("WATCH w")
        other.ask("INCR w")
        client.ask(*forget)
        assert transaction(client) == [b"OK"], forget
    assert not leader.keyspace.observers.want_keys, "nobody listens any more"


def test_watch_applies_to_the_selected_database(leader: VirtualNode) -> None:
    client = leader.client()
    other = leader.client()
    client.ask("SELECT 1", "WATCH w")
    other.ask("SET w 1")
    assert transaction(client) == [b"OK"]


def test_write_of_the_same_client_aborts_exec(leader: VirtualNode) -> None:
    client = leader.client()
    assert client.ask("SET w 1", "WATCH w", "SET w 2", "MULTI", "GET w", "EXEC")[-1] is None
    assert client.ask("SET w 1", "WATCH w", "MULTI", "GET w", "EXEC")[-1] == [b"1"]


def test_exec_waits_for_writes_in_flight(leader: VirtualNode) -> None:
    client = leader.client()
    other = leader.client()
    client.ask("SET w 1", "WATCH w")
    other.send("SET w 2")  # in the open batch, or in flight
    client.send("MULTI", "SET done 1", "EXEC")
    leader.cluster.settle()
    assert client.take()[-1] is None


def test_later_transaction_does_not_skip_the_watch_check(leader: VirtualNode) -> None:
    """A later transaction joins the batch that waits for the check. It once made the batch run unchecked."""
    client = leader.client()
    other = leader.client()
    third = leader.client()
    client.ask("SET w 1", "WATCH w")
    other.send("SET w 2")
    client.send("MULTI", "SET w lost", "EXEC")
    third.send("MULTI", "SET x 1", "EXEC")
    leader.cluster.settle()
    assert client.take()[-1] is None
    assert third.take()[-1] == [b"OK"]
    assert value(leader, b"w") == b"2"


def test_noop_writes_do_not_starve_exec(leader: VirtualNode) -> None:
    """Other clients poll a lock with SET NX, and one of these commands is always in flight.

    Meanwhile the holder releases the lock.
    """
    cluster = leader.cluster
    holder = leader.client()
    others = [leader.client() for _ in range(3)]
    holder.ask("SET lock me", "WATCH lock")
    cluster.automatic_disk = False
    others[0].send("SET lock other NX")
    cluster.settle()
    holder.send("MULTI", "DEL lock", "EXEC", "GET lock")
    for step in range(12):
        others[step % 3].send("SET lock other NX")
        cluster.settle()
        for node in cluster.nodes.values():
            node.finish()
        cluster.settle()
        if holder.take()[-2:-1] == [[1]]:
            break
    else:
        pytest.fail("EXEC never came to be decided")


def test_watched_key_that_expires_before_exec_aborts_it(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("SET w 1 PX 500", "WATCH w")
    leader.cluster.advance(400)
    assert transaction(client) == [b"OK"]
    client.ask("WATCH w")
    leader.cluster.advance(200)
    assert transaction(client) is None
    client.ask("WATCH w")
    leader.cluster.advance(5_000)  # the key is deleted
    assert transaction(client) == [b"OK"], "it was dead already"


def test_all_nodes_judge_expiry_by_the_time_of_the_entry(leader: VirtualNode) -> None:
    cluster = leader.cluster
    client = leader.client()
    client.ask("SET w 1 PX 500", "WATCH w")
    cluster.automatic_disk = False
    leader.client().send("SET x 1")
    cluster.settle()  # the journal is busy, so later commands get a later timestamp
    client.send("MULTI", "SET done 1", "EXEC")
    cluster.settle()
    cluster.now += 600
    cluster.automatic_disk = True
    cluster.advance(200)
    assert client.take()[-1] is None
    assert [value(node, b"done") for node in cluster.nodes.values()] == [None] * 3
    assert [value(node, b"x") for node in cluster.nodes.values()] == [b"1"] * 3


# -- leader changes


def test_former_leader_refuses_exec_after_watch(leader: VirtualNode) -> None:
    cluster = leader.cluster
    client = leader.client()
    client.ask("WATCH w")
    other = cluster.followers()[0].id
    cluster.elect(other)
    replies = client.ask("MULTI", "SET a 1", "EXEC")
    assert replies[1].startswith("-NOTLEADER")
    assert replies[2] == ABORTED
    cluster.elect(leader.id)
    client.ask("MULTI", "GET a", "EXEC")
    cluster.advance(100)
    assert client.replies[-1] == [None]


def test_watch_is_void_after_its_node_lost_leadership(leader: VirtualNode) -> None:
    cluster = leader.cluster
    client = leader.client()
    client.ask("WATCH w")
    cluster.elect(cluster.followers()[0].id)
    cluster.elect(leader.id)
    assert transaction(client) is None
    assert transaction(client) == [b"OK"]


@pytest.mark.parametrize("persisted", [0, 1, 2])
def test_leader_crash_keeps_transactions_atomic(leader: VirtualNode, persisted: int) -> None:
    """The leader crashes with an EXEC in flight, which `persisted` followers have stored."""
    cluster = leader.cluster
    client = leader.client()
    cluster.automatic_disk = False
    client.send("MULTI", "SET a 1", "SET b 1", "SELECT 1", "SET c 1", "EXEC")
    cluster.turn()
    for peer in cluster.followers()[:persisted]:
        cluster.deliver(leader.id, peer.id)
        peer.finish()
    cluster.crash(leader.id)
    cluster.automatic_disk = True
    cluster.elect()
    cluster.advance(500)
    states = {(value(node, b"a"), value(node, b"b"), value(node, b"c", 1)) for node in cluster.nodes.values()}
    assert states in ({(None, None, None)}, {(b"1", b"1", b"1")})
    if persisted == 2:
        assert states == {(b"1", b"1", b"1")}
    cluster.boot(leader.id)
    cluster.advance(1000)
    returned = cluster.nodes[leader.id]
    assert (value(returned, b"a"), value(returned, b"b"), value(returned, b"c", 1)) in states


def test_exec_with_select_and_an_unknown_outcome_closes_the_connection(leader: VirtualNode) -> None:
    cluster = leader.cluster
    client = leader.client()
    client.ask("SELECT 2")
    cluster.isolate(leader.id)
    client.send("MULTI", "SET a 1", "SELECT 3", "EXEC", "PING")
    cluster.advance(5_000)
    assert client.take()[-1].startswith("-UNKNOWN")
    assert client.transport.closed


def test_exec_waiting_for_the_watch_check_fails_at_a_step_down(leader: VirtualNode) -> None:
    cluster = leader.cluster
    client = leader.client()
    other = leader.client()
    client.ask("WATCH w")
    cluster.isolate(leader.id)
    other.send("SETNX w 1")
    cluster.settle()
    client.send("MULTI", "SET a 1", "EXEC")
    cluster.advance(5_000)
    assert client.take()[-1].startswith(("-NOTLEADER", "-CLUSTERDOWN"))
    assert cluster.leader().proposals.idle
    assert leader.proposals.idle
    assert not leader.keyspace.observers.want_keys


# -- a transaction that changes its session, or fails on one node


def test_later_requests_wait_for_a_select_behind_an_expired_key(leader: VirtualNode) -> None:
    client = leader.client()
    leader.driver.expires_actively = False
    client.ask("SET a 1 PX 10")
    leader.cluster.advance(20)
    assert client.ask("MULTI", "GET a", "SELECT 1", "EXEC", "SET b 1")[-2:] == [[None, b"OK"], b"OK"]
    assert (value(leader, b"b", 0), value(leader, b"b", 1)) == (None, b"1")


def test_readwrite_in_a_transaction_ends_stale_reads(leader: VirtualNode) -> None:
    cluster = leader.cluster
    client = cluster.followers()[0].client()
    client.ask("READONLY")
    cluster.isolate(client.node.id)
    leader.client().ask("SET a 1")
    assert client.ask("MULTI", "GET a", "READWRITE", "EXEC", "GET a")[3:] == [[None, b"OK"]]
    cluster.heal()
    cluster.advance(100)
    assert client.take() == [b"1"]


def test_fault_in_a_read_skips_no_write_on_the_leader(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leader.server.reads, "execute", lambda *_: 1 // 0)
    before, failed, after = leader.client().ask("MULTI", "SET a 1", "KEYS *", "SET b 1", "EXEC")[-1]
    assert (before, after) == (b"OK", b"OK")
    assert "internal error" in str(failed)
    leader.cluster.advance(100)
    assert [value(node, b"b") for node in leader.cluster.nodes.values()] == [b"1"] * 3


@pytest.mark.parametrize("error", [KeyError, MemoryError])
def test_no_write_runs_if_the_check_of_another_fails_unexpectedly(leader, monkeypatch, error):
    def verify(command, args, keyspace):
        if command.name == "EXPIRE":
            raise error

    monkeypatch.setattr(Command, "verify", verify)
    *_, reply = leader.client().ask("MULTI", "SET a 1", "EXPIRE a 10", "EXEC")
    assert str(reply).startswith("-EXECABORT")
    assert value(leader, b"a") is None


def verify_without_memory(command, args, keyspace):
    if command.name == "ACL|SETUSER":
        raise MemoryError


def test_a_follower_forwards_no_transaction_whose_check_fails_unexpectedly(make, monkeypatch):
    cluster = make(on_follower_write="forward").boot()
    leader = cluster.elect()
    cluster.advance(500)
    monkeypatch.setattr(Command, "verify", verify_without_memory)
    client = cluster.followers()[0].client()
    *_, reply = client.ask("MULTI", "SET a 1", "ACL SETUSER bob off", "EXEC")
    assert str(reply).startswith("-EXECABORT")
    assert client.ask("SET b 1") == [b"OK"]
    assert value(leader, b"a") is None


def test_a_former_leader_forwards_no_transaction_whose_check_fails_unexpectedly(make, monkeypatch):
    cluster = make(on_follower_write="forward").boot()
    former = cluster.elect()
    cluster.advance(500)
    client = former.client()
    cluster.isolate(former.id)
    client.send("MULTI", "SET a 1", "ACL SETUSER bob off", "EXEC", "SET b 1")
    cluster.advance(2_000)
    monkeypatch.setattr(Command, "verify", verify_without_memory)
    cluster.heal()
    cluster.advance(1_000)
    *_, reply, later = client.take()
    assert str(reply).startswith("-EXECABORT")
    assert later == b"OK"
    assert value(cluster.leader(), b"a") is None
