"""A connection through the proxy behaves like one to a standalone master, and keeps its state."""

from unittest.mock import Mock

import pytest

from ironkv.errors import OutOfSpace
from ironkv.proxy.client.client_socket import ClientSocket
from ironkv.storage.origins import Origin
from tests.support.exceptions import Planted
from tests.support.virtual_cluster import Cluster, Maker
from tests.support.virtual_proxy import FIRST_PORT, Application, VirtualProxy

pytestmark = pytest.mark.extended

DROP_ALL = [b"invalidate", None]


def test_the_state_is_restored(proxy: VirtualProxy, app: Application) -> None:
    app.ask("ACL SETUSER ann on >secret ~* +@all", "HELLO 3 AUTH ann secret SETNAME first")
    app.ask("MULTI", "SELECT 3", "CLIENT SETINFO LIB-NAME lib", "EXEC", "SELECT 99")
    [id_] = app.ask("CLIENT ID")
    assert app.ask("MULTI", "INCR n", "MULTI")[1] == b"QUEUED"
    proxy.fail_over()
    _, (_, _, info) = app.ask("INCR n", "CLIENT INFO", "EXEC")[1:]
    assert {b"id=%d" % id_, b"name=first", b"db=3", b"user=ann", b"resp=3", b"lib-name=lib"} <= {
        *info.split()
    }
    assert app.ask("GET n") == [b"2"]


def test_reset_forgets_the_state(proxy: VirtualProxy, app: Application) -> None:
    app.ask("SELECT 3", "CLIENT SETNAME first", "WATCH k", "MULTI", "RESET")
    proxy.fail_over()
    assert app.ask("MULTI", "CLIENT GETNAME", "MOVE k 3", "EXEC")[-1] == [None, 0]


def test_a_failed_transaction_stays_failed(proxy: VirtualProxy, app: Application) -> None:
    app.ask("MULTI", "INCR n", "INCR")
    proxy.fail_over()
    assert app.ask("EXEC")[0].startswith("-EXECABORT")


@pytest.mark.parametrize("other", ["SET other v", "EVAL return(redis.call('incr','other')) 0", "PUBLISH c m"])
def test_a_watch_continues(proxy: VirtualProxy, app: Application, other: str) -> None:
    assert app.ask("SELECT 1", "WATCH k", "WATCH l", "MULTI") == [b"OK"] * 4
    proxy.client().ask(other)
    proxy.fail_over()
    assert app.ask("INCR k", "EXEC") == [b"QUEUED", [1]]


def test_a_continued_watch_sees_later_changes(proxy: VirtualProxy, app: Application) -> None:
    app.ask("WATCH k")
    proxy.fail_over()
    app.ask("PING")
    proxy.client().ask("SET k v")
    assert app.ask("MULTI", "DEL k", "EXEC")[-1] is None


@pytest.mark.parametrize(
    "change",
    [
        ["SET k 2", "SET k 1"],
        ["MULTI", "GET k", "DEL k", "EXEC"],
        ["MULTI", "DEL k", "EXEC"],
        ["EVAL return(redis.call('incr','k')) 0"],
        ["SET other 1", "RENAME other k"],
        ["FLUSHALL"],
        ["SWAPDB 0 1"],
    ],
)
def test_a_watch_fails_after_a_change(proxy: VirtualProxy, app: Application, change: list[str]) -> None:
    app.ask("SET k 1", "WATCH k", "WATCH l")
    proxy.client().ask(*change)
    proxy.fail_over()
    assert app.ask("MULTI", "SET n 5", "EXEC", "WATCH k", "MULTI", "INCR n", "EXEC")[2::4] == [None, [1]]


@pytest.mark.parametrize(
    "before",
    [
        ["SET k 1 PX 50", "WATCH k"],
        ["HSET k a 1 b 2", "HPEXPIRE k 50 FIELDS 1 a", "WATCH k"],
        ["WATCH k", "SET k 1", "WATCH l"],
        [each for index in range(5) for each in (f"SELECT {index}", "WATCH k")],
    ],
)
def test_a_watch_fails_in_doubt(proxy: VirtualProxy, app: Application, before: list[str]) -> None:
    app.ask(*before)
    proxy.fail_over()
    assert app.ask("MULTI", "SET n 5", "EXEC")[-1] is None


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_watch_continues_only_in_its_own_log(make_cluster: Maker, is_replaced: bool) -> None:
    """A cluster that is restored at the same address has other entries with the same terms and indexes."""
    cluster = make_cluster(1).boot()
    origin = Origin(cluster.elect().features.lineage.cluster_id, 1, 1)
    proxy = VirtualProxy(cluster)
    app = proxy.client()
    app.ask("SET k 1", "WATCH k")
    proxy.kill("node1")
    if is_replaced:
        cluster.path /= "other"
    proxy.routes[FIRST_PORT] = lambda: None  # type: ignore[assignment, return-value]
    writer = cluster.boot().elect().client()
    writer.node.features.lineage.origins = (origin,) if is_replaced else ()
    for _ in range(5):
        writer.ask("INCR other")
    proxy.routes.clear()
    cluster.advance(500)
    app.send("MULTI", "INCR k", "EXEC")
    cluster.advance(500)
    assert app.take()[-1] == (None if is_replaced else [2])


def test_a_cache_is_emptied_and_tracked_again(proxy: VirtualProxy, app: Application) -> None:
    app.ask("HELLO 3", "CLIENT TRACKING ON", "GET k")
    proxy.fail_over()
    assert DROP_ALL in app.take()
    app.ask("GET k")
    proxy.client().ask("SET k v")
    assert app.take() == [[b"invalidate", [b"k"]]]


def test_broadcast_of_all_keys_is_restored_after_one_of_a_prefix(
    proxy: VirtualProxy, app: Application
) -> None:
    app.ask("HELLO 3", "CLIENT TRACKING ON BCAST PREFIX a", "CLIENT TRACKING ON BCAST")
    proxy.fail_over()
    app.take()
    proxy.client().ask("SET other v")
    assert app.take() == [[b"invalidate", [b"other"]]]


def test_invalidations_are_redirected_again(proxy: VirtualProxy, app: Application) -> None:
    receiver = proxy.client()
    id_, _ = receiver.ask("CLIENT ID", "SUBSCRIBE __redis__:invalidate")
    assert app.ask(f"CLIENT TRACKING ON REDIRECT {id_} BCAST PREFIX k") == [b"OK"]
    proxy.fail_over()
    assert {each[2] for each in receiver.take()} == {None}
    assert app.ask("SET k v", "SET other v") == [b"OK", b"OK"]
    assert receiver.take() == [[b"message", b"__redis__:invalidate", [b"k"]]]


@pytest.mark.parametrize("is_planted", [False, True])
def test_a_client_that_ends_at_a_change_of_leader_delays_no_other(
    proxy: VirtualProxy,
    app: Application,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    is_planted: bool,
) -> None:
    receiver = proxy.client()
    [id_] = receiver.ask("CLIENT ID")
    assert app.ask(f"CLIENT TRACKING ON REDIRECT {id_}", "BLPOP list 0") == [b"OK"]
    receiver.ask("QUIT")
    if is_planted:
        monkeypatch.setattr(ClientSocket, "give_up", Mock(side_effect=Planted))
    other = proxy.client()
    leader = proxy.cluster.leader()
    proxy.mute(leader.id)  # so its links stay open, and only the new term ends them
    other.send("INCR n")
    proxy.cluster.elect("node1")
    proxy.cluster.advance(3_000)
    assert (other.take(), app.is_closed) == ([1], True)
    assert ("internal error" in caplog.text) == is_planted


def test_a_changed_password_closes_the_connection(proxy: VirtualProxy, app: Application) -> None:
    app.ask("ACL SETUSER ann on >old ~* +@all", "AUTH ann old", "ACL SETUSER ann <old >new")
    assert app.ask("PING") == [b"PONG"]
    proxy.fail_over()
    assert app.ask("PING") == []
    assert app.is_closed


def test_the_node_checks_each_client(proxy: VirtualProxy, app: Application) -> None:
    app.ask("ACL SETUSER ann on >pw ~a* +set", "ACL SETUSER default resetpass >secret")
    ann = proxy.client("192.0.2.1")
    assert ann.ask("SET a 1")[0].startswith("-NOAUTH")
    _, allowed, denied = ann.ask("AUTH ann pw", "SET a 1", "SET b 1")
    assert (allowed, denied[:7]) == (b"OK", "-NOPERM")
    proxy.mute("node2")
    ann.send("SET a 2 NX")
    proxy.fail_over()
    assert ann.take() == [None]
    proxy.cluster.advance(500)
    assert app.is_closed  # it has never given a password


@pytest.mark.parametrize("is_protected", [True, False])
def test_protected_mode(cluster: Cluster, is_protected: bool) -> None:
    remote = VirtualProxy(cluster, protected_mode=is_protected).client("192.0.2.1")
    assert remote.is_closed == is_protected
    assert remote.received.startswith(b"-DENIED") == is_protected


def test_protected_mode_holds_for_a_client_that_has_never_logged_in(
    proxy: VirtualProxy, app: Application
) -> None:
    app.ask("ACL SETUSER default resetpass >secret")
    remote = proxy.client("192.0.2.1")
    app.ask("ACL SETUSER default nopass")
    proxy.fail_over()
    remote.send("GET k")
    assert remote.received.startswith(b"-DENIED")


def test_a_client_that_the_node_closes_is_closed(proxy: VirtualProxy, app: Application) -> None:
    other = proxy.client()
    assert app.ask(f"CLIENT KILL ID {other.ask('CLIENT ID')[0]}") == [1]
    proxy.cluster.advance(500)
    assert other.is_closed
    assert not app.is_closed


def test_a_fault_of_the_network_closes_no_client(proxy: VirtualProxy, app: Application) -> None:
    app.ask("SET n 0")
    proxy.mute("node2")
    app.send("INCR n")
    proxy.muted.clear()
    for end in proxy.ends_to("node2"):
        end.reset(ConnectionResetError())
    proxy.cluster.advance(500)
    assert app.take() == [1]
    assert app.ask("GET n") == [b"1"]


def test_client_reply(proxy: VirtualProxy, app: Application) -> None:
    assert app.ask("CLIENT REPLY SKIP", "INCR n", "INCR n", "CLIENT REPLY OFF", "INCR n") == [2]
    proxy.fail_over()
    assert app.ask("INCR n", "CLIENT REPLY ON", "GET n") == [b"OK", b"4"]


def test_inline_requests_and_the_ways_to_end(proxy: VirtualProxy, app: Application) -> None:
    assert app.raw(b"SET k 'a b'\r\n\r\nGET k\nQUIT\r\nPING\r\n").take() == [b"OK", b"a b", b"OK"]
    assert app.is_closed
    broken = proxy.client().raw(b"PING\r\n*1\r\n:1\r\n")
    assert broken.take() == [b"PONG", "-ERR Protocol error: expected '$', got ':'"]
    assert broken.is_closed
    ending = proxy.client()
    ending.end.write(b"INCR n\r\n")
    ending.end.write_eof()
    proxy.cluster.settle()
    assert (ending.take(), ending.is_closed) == ([1], True)


def test_a_node_runs_only_what_the_proxy_has_parsed(app: Application) -> None:
    """Behind a header, a node would take each `~1 +PING` for one request, and then resume within `hidden`."""
    app.ask("SET other v")  # opens the session
    hidden = b"PING\r\n" * 6 + b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$150\r\n"
    app.raw(b"~1\r\n+PING\r\n" * 4 + b"x\r\n*1\r\n$%d\r\n%b\r\n" % (len(hidden), hidden))
    assert [reply[:20] for reply in app.take()] == ["-ERR unknown command"] * 10
    assert app.ask("SET other " + "x" * 300, "GET k") == [b"OK", None]


def test_some_commands_need_a_node(app: Application) -> None:
    assert "not available through the proxy" in app.ask("REPLCONF ACK 1")[0]
    assert "not available through the proxy" in app.ask("IRONKV SESSION-RUN id 1 0 1 1")[0]
    _, refused, aborted = app.ask("MULTI", "SUBSCRIBE a b", "EXEC")
    assert (refused[:16], aborted[:10]) == ("-ERR Command not", "-EXECABORT")


def test_monitor_continues(proxy: VirtualProxy, app: Application) -> None:
    assert app.ask("MONITOR") == [b"OK"]
    proxy.fail_over()
    proxy.client().ask("GET k")
    assert app.take()[-1].endswith(b'"GET" "k"')


@pytest.mark.parametrize("proto", [2, 3])
def test_subscriptions(proxy: VirtualProxy, app: Application, proto: int) -> None:
    app.ask(f"HELLO {proto}")
    assert [each[2] for each in app.ask("SUBSCRIBE a b", "PSUBSCRIBE a*")] == [1, 2, 3]
    assert proxy.client().ask("PUBLISH a hello") == [2]
    assert [each[0] for each in app.take()] == [b"message", b"pmessage"]
    assert len(app.ask("PING", "UNSUBSCRIBE", "PUNSUBSCRIBE", "UNSUBSCRIBE")) == 5
    assert app.ask("RPUSH list message a b", "LRANGE list 0 -1") == [3, [b"message", b"a", b"b"]]
    app.ask("SUBSCRIBE a")
    proxy.fail_over()
    assert app.ask("PING", "UNSUBSCRIBE") == [
        [b"pong", b""] if proto == 2 else b"PONG",
        [b"unsubscribe", b"a", 0],
    ]


def test_it_is_one_standalone_master(make_cluster: Maker) -> None:
    cluster = make_cluster(on_follower_write="redirect").boot()
    cluster.elect("node2")
    app = VirtualProxy(cluster).client()
    info, role, slots, hello = app.ask("INFO", "ROLE", "CLUSTER SLOTS", "HELLO 3")
    assert {b"redis_mode:standalone", b"cluster_enabled:0", b"role:master", b"connected_slaves:0"} <= {
        *info.split()
    }
    assert b"slave0" not in info
    assert role[::2] == [b"master", []]
    assert "cluster support disabled" in slots
    assert (hello[b"mode"], hello[b"role"]) == (b"standalone", b"master")
    assert b"connected_slaves:0" in app.ask("INFO replication")[0]


@pytest.mark.parametrize("requests", [["MULTI", "GET k", "EXEC"], ["SET a 1", "GET k", "SET b 1"]])
def test_reads_of_a_recorded_group_are_tracked(
    cluster: Cluster, app: Application, requests: list[str]
) -> None:
    app.ask("HELLO 3", "SET k 1", "CLIENT TRACKING ON")
    assert len(app.ask(*requests)) == len(requests)
    cluster.leader().client().ask("SET k 2")
    assert app.take() == [[b"invalidate", [b"k"]]]


def test_a_recorded_read_of_a_key_that_has_just_expired_is_tracked(
    cluster: Cluster, app: Application
) -> None:
    """An entry in flight logs the expiry, so its invalidation comes before the reply."""
    other = cluster.leader().client()
    app.ask("HELLO 3", "CLIENT TRACKING ON", "SET k 1 PX 10")
    cluster.automatic_disk = False
    cluster.now += 12
    other.ask("SET other 1")
    app.send("GET k", "SET b 1")
    cluster.automatic_disk = True
    cluster.advance(50)
    other.ask("SET k 2")
    received = app.take()
    assert [b"invalidate", [b"k"]] in received[received.index(None) :]


@pytest.mark.parametrize("fails_over", [False, True])
def test_client_caching_concerns_the_clients_next_request(
    cluster: Cluster, proxy: VirtualProxy, app: Application, fails_over: bool
) -> None:
    app.ask("HELLO 3", "CLIENT TRACKING ON OPTIN", "WATCH w", "CLIENT CACHING YES")
    if fails_over:
        proxy.fail_over()
    app.ask("GET k", "SET b 1")
    cluster.leader().client().ask("SET k 2")
    assert app.take() == [[b"invalidate", [b"k"]]]


@pytest.mark.parametrize("empty", [b"\r\n", b"*0\r\n"])
def test_a_read_behind_an_empty_request_is_sent_again(
    proxy: VirtualProxy, app: Application, empty: bytes
) -> None:
    app.raw(empty)
    proxy.mute("node2")
    app.send("GET k")
    proxy.fail_over()
    assert app.take() == [None]


def test_a_long_pause_is_no_loss_of_the_leader(cluster: Cluster) -> None:
    app = VirtualProxy(cluster, failover_timeout_s=1.0).client()
    app.ask("INCR n")
    cluster.leader().client().ask("CLIENT PAUSE 1500")
    app.send("INCR n")
    cluster.advance(1600)
    assert app.take() == [2]


def test_a_transaction_that_the_log_refuses_selects_no_database(
    cluster: Cluster, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(size: int) -> None:
        raise OutOfSpace("MISCONF the disk is full")

    app.ask("SET k 0")
    with monkeypatch.context() as patch:
        patch.setattr(cluster.leader().persistence.disk, "check_entry", refuse)
        assert app.ask("MULTI", "SELECT 1", "SET k 1", "EXEC")[-1].startswith("-MISCONF")
    assert app.ask("GET k") == [b"0"]
    assert app.ask("MULTI", "SELECT 1", "SET k 1", "EXEC", "GET k")[-1] == b"1"
