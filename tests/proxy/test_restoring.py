"""A connection is restored as a whole, whatever the next leader refuses for a while or for good."""

from typing import Any

import pytest

from ironkv.features.pubsub.subscriptions import SubscriptionLinkState
from ironkv.proxy.client import link_setup
from ironkv.proxy.client.backend import STALLED_S
from ironkv.proxy.cluster import link_queue
from tests.support.proxy_clusters import make_busy, slow_down_subscribing
from tests.support.scripts import LONG_SCRIPT
from tests.support.virtual_cluster import Cluster
from tests.support.virtual_proxy import Application, VirtualProxy

pytestmark = pytest.mark.extended


def configure(cluster: Cluster, setting: str) -> None:
    assert cluster.leader().client().ask(f"CONFIG SET {setting}") == [b"OK"]


def soon(app: Application, cluster: Cluster, *commands: str) -> list[Any]:
    app.send(*commands)
    cluster.advance(3000)
    return app.take()


# -- users


def test_a_user_needs_only_the_rights_that_it_has_used(proxy: VirtualProxy, app: Application) -> None:
    admin = proxy.client()
    admin.ask("ACL SETUSER ann on >secret ~* +get +client|tracking +client|info")
    app.ask("HELLO 3 AUTH ann secret SETNAME first", "CLIENT TRACKING ON OPTIN")
    proxy.fail_over()
    assert {b"name=first", b"flags=t"} <= {*app.ask("CLIENT INFO")[-1].split()}
    assert admin.ask("ACL LOG") == [[]]


@pytest.mark.parametrize("first_login", [[], ["AUTH bob secret"]])
def test_the_state_of_a_former_user_is_restored(
    proxy: VirtualProxy, app: Application, first_login: list[str]
) -> None:
    app.ask("ACL SETUSER bob on >secret ~* +@all", "ACL SETUSER ann on >secret ~* +get +acl|whoami")
    app.ask(*first_login, "SELECT 3", "SET k v", "AUTH ann secret")
    proxy.fail_over()
    assert app.ask("GET k", "ACL WHOAMI") == [b"v", b"ann"]


def test_a_former_user_may_be_deleted(proxy: VirtualProxy, app: Application) -> None:
    app.ask("ACL SETUSER old on >secret ~* +@all", "ACL SETUSER new on >secret ~* +@all")
    app.ask("AUTH old secret", "SELECT 3", "SET k v", "AUTH new secret", "ACL DELUSER old")
    proxy.fail_over()
    assert app.ask("GET k") == [b"v"]


def test_no_request_runs_in_another_database(cluster: Cluster, proxy: VirtualProxy, app: Application) -> None:
    app.ask("ACL SETUSER ann on >secret ~* +@all", "AUTH ann secret", "SELECT 3", "ACL SETUSER ann -select")
    proxy.fail_over()
    assert soon(app, cluster, "SET k v") == []
    assert app.is_closed
    assert cluster.leader().client().ask("GET k") == [None]


def test_a_watch_that_is_forbidden_now_fails_its_transaction(proxy: VirtualProxy, app: Application) -> None:
    app.ask("ACL SETUSER ann on >secret ~* +@all", "AUTH ann secret", "WATCH k", "ACL SETUSER ann -watch")
    proxy.fail_over()
    assert app.ask("MULTI", "INCR n", "EXEC") == [b"OK", b"QUEUED", None]


def test_a_queued_command_that_is_forbidden_now_fails_its_transaction(
    proxy: VirtualProxy, app: Application
) -> None:
    app.ask("ACL SETUSER ann on >secret ~* +@all", "AUTH ann secret", "MULTI", "INCR n", "DEL k")
    proxy.client().ask("ACL SETUSER ann -del")
    proxy.fail_over()
    aborted, value = app.ask("EXEC", "GET n")
    assert (aborted[:10], value) == ("-EXECABORT", None)


def test_a_large_transaction_is_restored_behind_a_password(
    cluster: Cluster, proxy: VirtualProxy, app: Application
) -> None:
    """Before the login, a node accepts only small requests."""
    app.ask(
        "ACL SETUSER default resetpass >secret", "AUTH secret", "MULTI", *[f"APPEND k {'x' * 50_000}"] * 9
    )
    proxy.fail_over()
    assert soon(app, cluster, "EXEC")[0][-1] == 450_000


# -- refusals that pass


@pytest.mark.parametrize("limit", ["address_commands 1", "user_commands 1", "address_bytes 100"])
def test_restoring_does_not_use_up_a_rate_limit(
    cluster: Cluster, proxy: VirtualProxy, app: Application, limit: str
) -> None:
    app.ask("ACL SETUSER ann on >secret ~* +@all", "AUTH ann secret", "SELECT 1", "MULTI", *["INCR n"] * 100)
    configure(cluster, f"limits.rate_limit_{limit}")
    proxy.fail_over()
    assert soon(app, cluster, "EXEC") == [[*range(1, 101)]]


def test_a_limited_request_of_the_proxy_fails_no_transaction(cluster: Cluster, app: Application) -> None:
    """The proxy opens its session at the first write, which may be a queued one."""
    app.ask("MULTI")
    other = cluster.leader().client()
    other.ask("CONFIG SET limits.rate_limit_user_commands 2")
    other.ask(*["IRONKV SESSION-RESUME unknown 0 1"] * 2)
    assert soon(app, cluster, "INCR n", "EXEC") == [b"QUEUED", [1]]


def test_a_request_group_is_resumed_under_a_tight_limit(
    cluster: Cluster, proxy: VirtualProxy, app: Application
) -> None:
    app.ask("ACL SETUSER ann on >secret ~* +@all", "AUTH ann secret")
    configure(cluster, "limits.rate_limit_address_commands 1")
    proxy.mute("node2")
    app.send("INCR n")
    proxy.fail_over()
    assert soon(app, cluster, "GET n") == [1, b"1"]


def test_a_client_within_its_limit_is_never_limited(cluster: Cluster, app: Application) -> None:
    """The proxy asks for the leader ten times a second, opens a session, and heads each write."""
    cluster.leader().client().ask("CONFIG SET limits.rate_limit_address_commands 2")
    for number in range(1, 6):
        assert app.ask("INCR n") == [number]
        cluster.advance(500)


@pytest.mark.slow
@pytest.mark.parametrize("obstacle", ["busy", "maxclients", "pause"])
@pytest.mark.parametrize("lasts_ms", [1000, 4000])
def test_a_refusal_is_tried_again_within_the_timeout(cluster: Cluster, obstacle: str, lasts_ms: int) -> None:
    proxy = VirtualProxy(cluster, failover_timeout_s=3.0)
    app = proxy.client()
    app.ask("SELECT 1", "MULTI", "INCR n")
    successor = cluster.nodes["node3"]
    admin = successor.client()
    if obstacle == "busy":
        gate = make_busy(successor)
    else:
        admin.ask("CONFIG SET maxclients 2" if obstacle == "maxclients" else f"CLIENT PAUSE {lasts_ms}")
    cluster.elect("node3")
    cluster.advance(200)
    app.send("EXEC")
    cluster.advance(lasts_ms)
    if obstacle == "busy":
        successor.server.clients.open_gate(gate)
    admin.ask("CONFIG SET maxclients 100")
    cluster.advance(500)
    is_served = lasts_ms < 3000 or obstacle == "pause"  # a paused leader is slow, but refuses nothing
    [reply] = app.take()
    if is_served:
        assert reply == [1]
    else:
        assert reply.startswith("-EXECABORT")
        assert "the leader refuses the proxy" in reply
    assert app.ask("GET n") == [b"1" if is_served else None]


@pytest.mark.parametrize("state", ["PING", "SUBSCRIBE news"])
def test_no_request_waits_behind_the_handshakes_of_a_pool(
    cluster: Cluster, proxy: VirtualProxy, state: str
) -> None:
    pool = [proxy.client().send("HELLO 3", state) for _ in range(100)]
    proxy.handshake_s = 0.05
    cluster.elect("node3")
    cluster.advance(1_000)
    apps = [pool[-1], proxy.client()]
    for app in apps:
        app.take()
        app.send("SET k v")
    cluster.advance(1_000)
    assert [app.take()[-1:] for app in apps] == [[b"OK"], [b"OK"]]
    cluster.advance(10_000)
    assert len(proxy.ends_to("node3")) > len(pool), "CLIENT LIST and CLIENT KILL must find the idle ones"


def test_a_client_whose_handshake_has_timed_out_may_wait_in_line_again(
    cluster: Cluster, proxy: VirtualProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second turn comes after more than the failover timeout, but the line keeps moving."""
    crowd = [proxy.client().send("CLIENT SETNAME worker") for _ in range(30)]
    monkeypatch.setattr(link_queue, "URGENT_MAX", 2)
    proxy.connect_s = 1.0
    proxy.connect_error = TimeoutError("timed out")
    proxy.fail_over()
    for app in crowd:
        app.take()
        app.send("INCR n")
    cluster.advance(1_500)
    proxy.connect_error = None
    cluster.advance(20_000)
    assert {reply for app in crowd for reply in app.take()} == {*range(1, 31)}


@pytest.mark.parametrize("leader", ["node2", "node3"])
def test_an_idle_client_can_be_killed_while_others_keep_connecting(
    cluster: Cluster, proxy: VirtualProxy, app: Application, leader: str
) -> None:
    def keep_connecting() -> None:
        for _ in range(30):
            proxy.client().send("QUIT")
            cluster.advance(70)

    [id_] = app.ask("CLIENT ID")
    proxy.connect_s, proxy.handshake_s = 0.5, 0.001
    if cluster.leader().id != leader:
        cluster.elect(leader)
    keep_connecting()
    assert cluster.leader().client().ask(f"CLIENT KILL ID {id_}") == [1]
    keep_connecting()
    assert app.is_closed


def test_a_crowd_of_subscribers_replaces_its_links_with_one_handshake_each(
    cluster: Cluster, proxy: VirtualProxy
) -> None:
    crowd = [proxy.client().send("SUBSCRIBE news") for _ in range(30)]
    proxy.handshake_s = 0.2
    before = len(proxy.ends)
    proxy.fail_over()
    cluster.advance(20_000)
    assert len(proxy.ends) - before == 2 * len(crowd)  # a request link and a subscription link
    assert subscription_link_count(cluster) == len(crowd)


@pytest.mark.parametrize("change", ["SUBSCRIBE result", "UNSUBSCRIBE news"])
def test_no_change_of_subscriptions_waits_behind_the_handshakes_of_a_crowd(
    cluster: Cluster, proxy: VirtualProxy, app: Application, change: str
) -> None:
    """A SUBSCRIBE that waits also holds back the writes of all other clients."""
    crowd = [proxy.client().send("SUBSCRIBE news sports") for _ in range(100)]
    subscriber = crowd[-1]
    subscriber.take()
    proxy.handshake_s = 0.02
    proxy.fail_over()
    subscriber.send(change)
    app.send("SET k v")
    cluster.advance(800)
    assert app.take() == [b"OK"]
    assert len(subscriber.take()) == 1
    assert subscription_link_count(cluster) < len(crowd)
    cluster.advance(6_000)
    assert subscription_link_count(cluster) == len(crowd)


def test_idle_links_without_tls_take_turns_until_the_node_answers(
    cluster: Cluster, proxy: VirtualProxy
) -> None:
    crowd = [proxy.client().send("SUBSCRIBE news") for _ in range(20)]
    before = len(proxy.ends_to("node3"))
    proxy.connect_s = 0.01
    cluster.elect("node3")
    while proxy.proxy.shards.first.term != cluster.leader().driver.core.term:
        cluster.advance(5)
    cluster.nodes["node3"].pause()
    cluster.advance(100)
    assert len(proxy.ends_to("node3")) - before == link_queue.IDLE_MAX
    cluster.nodes["node3"].resume()
    cluster.advance(100)
    assert subscription_link_count(cluster) == len(crowd)


def writers_in_a_failover(proxy: VirtualProxy, count: int) -> list[Application]:
    """Return clients whose INCR is in flight while the leader is replaced."""
    writers = [proxy.client().send("INCR n") for _ in range(count)]
    proxy.mute("node2")
    for writer in writers:
        writer.take()
        writer.send("INCR n")
    proxy.connect_s = 0.5
    proxy.fail_over()
    return writers


def test_writes_in_flight_get_their_links_before_other_requests(
    cluster: Cluster, proxy: VirtualProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(link_queue, "URGENT_MAX", 1)
    readers = [proxy.client() for _ in range(6)]
    writer = proxy.client()
    writer.ask("INCR n")
    proxy.mute("node2")
    for reader in readers:
        reader.send("GET n")
    writer.send("INCR n")
    proxy.connect_s = 0.5
    proxy.fail_over()
    cluster.advance(1_000)
    assert writer.take() == [2]


def test_waiting_in_the_link_queue_is_no_error(
    cluster: Cluster, proxy: VirtualProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(link_queue, "URGENT_MAX", 1)
    writers = writers_in_a_failover(proxy, 40)
    cluster.advance(21_000)
    assert [reply for writer in writers for reply in writer.take()] == [*range(41, 81)]


def test_the_time_in_the_link_queue_does_not_count_towards_the_failover_timeout(
    cluster: Cluster, proxy: VirtualProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The links that are still queued after 12 s fail once, and are opened again."""
    monkeypatch.setattr(link_queue, "URGENT_MAX", 1)
    writers = writers_in_a_failover(proxy, 30)
    cluster.advance(12_000)
    proxy.connect_s = 0.0
    proxy.connect_error = OSError("Connection refused")
    cluster.advance(1_000)
    proxy.connect_error = None
    cluster.advance(1_000)
    assert sorted(reply for writer in writers for reply in writer.take()) == [*range(31, 61)]


def test_a_link_queue_that_stands_still_gives_no_more_time(
    cluster: Cluster, proxy: VirtualProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(link_queue, "URGENT_MAX", 1)
    writers = writers_in_a_failover(proxy, 3)
    proxy.connect_s = 60.0
    cluster.advance(10_500 + 1000 * STALLED_S)
    assert writers[-1].take()[0].startswith("-UNKNOWN")


def workers_in_a_failover(proxy: VirtualProxy, request: str, count: int = 60) -> list[Application]:
    """Return blocked clients while the leader is replaced. Each new link takes half a second."""
    workers = [proxy.client().send(request) for _ in range(count)]
    proxy.cluster.advance(2_000)
    proxy.connect_s = 0.5
    proxy.fail_over()
    return workers


@pytest.fixture
def single_slots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link_queue, "URGENT_MAX", 1)
    monkeypatch.setattr(link_queue, "BLOCKED_MAX", 1)


@pytest.mark.usefixtures("single_slots")
@pytest.mark.parametrize("request_", ["BLPOP jobs 0", "BLPOP jobs 400", "XREAD BLOCK 0 STREAMS events 0"])
def test_blocked_clients_get_no_error_and_delay_no_request_while_they_wait_for_links(
    cluster: Cluster, proxy: VirtualProxy, app: Application, request_: str
) -> None:
    workers = workers_in_a_failover(proxy, request_)
    assert soon(app, cluster, "XADD events 1 a b", "RPUSH jobs" + " job" * 60) == [b"1-0", 60]
    cluster.advance(30_000)
    replies = [reply for worker in workers for reply in worker.take()]
    assert [type(reply) for reply in replies] == [list] * len(workers)


@pytest.mark.usefixtures("single_slots")
@pytest.mark.parametrize("request_", ["BLPOP jobs 0", "XREAD BLOCK 0 STREAMS events 0"])
def test_a_client_whose_leader_is_lost_just_before_it_blocks_may_wait_as_long_for_its_link(
    cluster: Cluster, proxy: VirtualProxy, request_: str
) -> None:
    workers = [proxy.client() for _ in range(40)]
    for worker in workers:
        worker.ask("INCR n")
    cluster.advance(2_000)
    proxy.mute("node2")
    for worker in workers:
        worker.send(request_)
    proxy.connect_s = 0.5
    proxy.fail_over()
    cluster.advance(25_000)
    assert not [worker for worker in workers if worker.is_closed or worker.take()]


def workers_after_a_failover(proxy: VirtualProxy, request: str, count: int = 60) -> list[Application]:
    """Return clients that send a blocking request before they have their links to a new leader."""
    workers = [proxy.client() for _ in range(count)]
    proxy.connect_s = 0.5
    proxy.fail_over()
    return [worker.send(request) for worker in workers]


@pytest.mark.usefixtures("single_slots")
@pytest.mark.parametrize("request_", ["BLPOP jobs 0", "BLPOP jobs 400", "XREAD BLOCK 0 STREAMS events 0"])
def test_clients_that_block_just_after_a_failover_get_no_error_and_delay_no_request(
    cluster: Cluster, proxy: VirtualProxy, app: Application, request_: str
) -> None:
    workers = workers_after_a_failover(proxy, request_)
    assert soon(app, cluster, "XADD events 1 a b", "RPUSH jobs" + " job" * 60) == [b"1-0", 60]
    cluster.advance(30_000)
    replies = [reply for worker in workers for reply in worker.take()]
    assert [type(reply) for reply in replies] == [list] * len(workers)


def test_a_client_that_blocks_does_not_wait_behind_idle_clients(
    cluster: Cluster, proxy: VirtualProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(link_queue, "IDLE_MAX", 1)
    *_, worker = [proxy.client() for _ in range(10)]
    proxy.connect_s = 0.5
    proxy.fail_over()
    cluster.advance(500)  # the links of all clients are now queued as idle ones
    cluster.leader().client().ask("RPUSH jobs job")
    worker.send("BLPOP jobs 0")
    cluster.advance(1_000)
    assert worker.take() == [[b"jobs", b"job"]]


@pytest.mark.usefixtures("single_slots")
def test_the_wait_for_a_link_counts_towards_the_timeout_of_a_blocking_command(
    cluster: Cluster, proxy: VirtualProxy
) -> None:
    workers = workers_after_a_failover(proxy, "BLPOP jobs 20", count=16)
    cluster.advance(19_500)
    assert not any(worker.take() for worker in workers)
    cluster.advance(1_000)
    assert [worker.take() for worker in workers] == [[None]] * len(workers)


@pytest.mark.usefixtures("single_slots")
@pytest.mark.parametrize(
    ("before", "request_"), [("PING", "XREAD BLOCK 0 STREAMS events $"), ("MULTI", "BLPOP events 0")]
)
def test_a_blocking_command_that_cannot_wait_gets_its_link_before_blocked_clients(
    cluster: Cluster, proxy: VirtualProxy, app: Application, before: str, request_: str
) -> None:
    """A late XREAD with `$` would skip entries, and a command in a transaction is only queued."""
    reader = proxy.client()
    reader.ask(before)
    workers_after_a_failover(proxy, "BLPOP jobs 0")
    reader.send(request_)
    cluster.advance(2_000)
    assert soon(app, cluster, "XADD events 1 a b") == [b"1-0"]
    assert len(reader.take()) == 1


@pytest.mark.usefixtures("single_slots")
def test_a_blocked_client_waits_little_longer_than_its_own_timeout(
    cluster: Cluster, proxy: VirtualProxy
) -> None:
    sent_at_ms = cluster.now
    for _ in range(60):
        proxy.client().send("BLPOP other 0")
    [worker] = workers_in_a_failover(proxy, "BLPOP jobs 20", count=1)
    cluster.advance(sent_at_ms + 21_000 - cluster.now)
    assert worker.take() == [None]


@pytest.mark.usefixtures("single_slots")
def test_blocked_clients_get_an_error_if_the_link_queue_stands_still(
    cluster: Cluster, proxy: VirtualProxy
) -> None:
    workers = workers_in_a_failover(proxy, "XREAD BLOCK 0 STREAMS events 0")
    proxy.connect_s = 60.0
    cluster.advance(15_000)
    assert workers[-1].take()[0].startswith("-CLUSTERDOWN")


@pytest.mark.usefixtures("single_slots")
def test_blocked_clients_outlast_a_long_script_that_begins_before_their_pops_are_resumed(
    cluster: Cluster, proxy: VirtualProxy
) -> None:
    """The leader can tell what became of a pop only after the script, because that holds back the log."""
    workers = workers_in_a_failover(proxy, "BLPOP jobs 0", count=5)
    cluster.leader().slow_down_scripts(30_000)
    script = cluster.leader().client().send(LONG_SCRIPT)
    cluster.advance(35_000)
    assert script.take() == [1]
    assert cluster.leader().client().ask("RPUSH jobs" + " job" * 5) == [5]
    cluster.advance(1_000)
    assert [worker.take() for worker in workers] == [[[b"jobs", b"job"]]] * 5


@pytest.mark.usefixtures("single_slots")
def test_a_blocked_client_with_tracking_does_not_wait_behind_other_blocked_clients(
    cluster: Cluster, proxy: VirtualProxy
) -> None:
    for _ in range(20):
        proxy.client().send("BLPOP jobs 0")
    tracking = proxy.client().send("HELLO 3", "CLIENT TRACKING ON BCAST", "BLPOP jobs 0")
    workers_in_a_failover(proxy, "", count=0)
    cluster.advance(2_000)
    tracking.take()
    cluster.leader().client().ask("SET k v")
    cluster.advance(100)
    assert tracking.take() == [[b"invalidate", [b"k"]]]


@pytest.mark.usefixtures("single_slots")
def test_a_proxy_that_stops_completes_a_pipeline_before_it_reconnects_blocked_clients(
    cluster: Cluster, proxy: VirtualProxy, app: Application
) -> None:
    """If the proxy exited before the last reply, the client's library would send the INCR again."""
    app.send("INCR n", "BLPOP jobs 0")
    workers_in_a_failover(proxy, "BLPOP jobs 0", count=20)
    cluster.advance(100)
    proxy.proxy.drain()
    cluster.advance(3_000)
    assert app.take() == [1, None]


def test_a_new_client_can_end_a_busy_script(cluster: Cluster, proxy: VirtualProxy) -> None:
    make_busy(cluster.leader())
    assert proxy.client().ask("SCRIPT KILL")[0].startswith("-NOTBUSY")


def test_a_new_client_learns_at_once_that_the_leader_is_full(cluster: Cluster, proxy: VirtualProxy) -> None:
    cluster.leader().client().ask("CONFIG SET maxclients 1")
    assert proxy.client().take() == ["-ERR max number of clients reached"]


def test_a_receiver_of_invalidations_does_not_stay_without_a_link(cluster: Cluster) -> None:
    app = VirtualProxy(cluster, failover_timeout_s=1.0).client()
    app.ask("HELLO 3", "CLIENT TRACKING ON")
    make_busy(cluster.nodes["node3"])
    cluster.elect("node3")
    cluster.advance(2000)
    assert app.is_closed


# -- subscribers


def subscription_link_count(cluster: Cluster) -> int:
    clients = [client for node in cluster.nodes.values() for client in node.server.clients.by_id.values()]
    return sum(client.state(SubscriptionLinkState) is not None for client in clients)


def test_a_limited_change_of_subscriptions_is_tried_again(
    cluster: Cluster, proxy: VirtualProxy, app: Application
) -> None:
    publisher = cluster.leader().client()
    publisher.connection.address = "192.0.2.1:1"
    app.ask("SUBSCRIBE a")
    configure(cluster, "limits.rate_limit_address_commands 1")
    assert soon(app, cluster, "SUBSCRIBE b c") == [[b"subscribe", b"b", 2], [b"subscribe", b"c", 3]]
    assert publisher.ask("PUBLISH c x") == [1]
    assert app.take() == [[b"message", b"c", b"x"]]


def test_many_subscriptions_are_restored(cluster: Cluster, proxy: VirtualProxy, app: Application) -> None:
    names = [f"{number:0200}" for number in range(1000)]
    app.ask("ACL SETUSER ann on >p &* +subscribe +ping", "AUTH ann p")
    cluster.leader().client().ask("ACL SETUSER default resetpass >other")
    assert len(soon(app, cluster, " ".join(["SUBSCRIBE", *names]))) == 1000
    proxy.fail_over()
    assert soon(app, cluster, "PING") == [[b"pong", b""]]
    assert subscription_link_count(cluster) == 1


CHANNELS = [f"task-{number}" for number in range(12)]


@pytest.mark.parametrize("proto", [2, 3])
def test_restoring_subscriptions_may_take_longer_than_any_timeout(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, proto: int
) -> None:
    proxy = VirtualProxy(cluster, failover_timeout_s=2.0)
    app = proxy.client()
    app.ask(f"HELLO {proto}", " ".join(["SUBSCRIBE", *CHANNELS]))
    slow_down_subscribing(cluster, monkeypatch, 0.4)
    proxy.fail_over()
    app.send("PING")
    proxy.client().ask("PUBLISH task-11 during")
    cluster.advance(6_000)
    pong = b"PONG" if proto == 3 else [b"pong", b""]
    during = [b"message", b"task-11", b"during"]
    assert app.take() in ([pong, during], [during, pong])
    assert proxy.client().ask("PUBLISH task-11 after") == [1]
    assert app.take() == [[b"message", b"task-11", b"after"]]


def test_a_refusal_does_not_count_against_a_restoration_that_has_continued(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = VirtualProxy(cluster, failover_timeout_s=2.0).client()
    app.ask("HELLO 3", " ".join(["SUBSCRIBE", *CHANNELS]))
    slow_down_subscribing(cluster, monkeypatch, 0.4)
    successor = cluster.nodes["node3"]
    gate = make_busy(successor)
    cluster.elect("node3")
    cluster.advance(200)
    app.send("INCR n")
    cluster.advance(500)
    successor.server.clients.open_gate(gate)
    cluster.advance(6_000)
    assert app.take() == [1]


def test_a_first_subscription_may_take_longer_than_the_timeout(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = VirtualProxy(cluster, failover_timeout_s=2.0).client()
    slow_down_subscribing(cluster, monkeypatch, 0.3)
    app.send(" ".join(["SUBSCRIBE", *CHANNELS]))
    cluster.advance(4_000)
    assert len(app.take()) == len(CHANNELS)


def test_a_new_link_is_not_replaced_for_being_slow(
    cluster: Cluster, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each part takes longer than an established link may be silent."""
    slow_down_subscribing(cluster, monkeypatch, 1.2, 1.9, 1.6)
    app.send(" ".join(["SUBSCRIBE", *CHANNELS]))
    cluster.advance(19_500)
    assert len(app.take()) == len(CHANNELS)


def test_a_change_follows_the_subscriptions_that_are_being_restored(
    cluster: Cluster, proxy: VirtualProxy, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    app.ask(" ".join(["SUBSCRIBE", *CHANNELS]))
    slow_down_subscribing(cluster, monkeypatch, 0.2)
    proxy.ends_to("node2")[-1].peer.vanish()
    publisher = proxy.client()
    publisher.ask("PUBLISH new early", "PUBLISH task-11 last")
    app.send("SUBSCRIBE new", "UNSUBSCRIBE task-11")
    cluster.advance(3_000)
    assert publisher.ask("PUBLISH new x", "PUBLISH task-11 y") == [1, 0]
    assert [each[-1] for each in app.take()] == [b"last", 13, 12, b"x"]


@pytest.mark.parametrize("part_bytes", [1, link_setup.PART_BYTES])
def test_subscriptions_of_several_users_get_new_links(
    cluster: Cluster, proxy: VirtualProxy, app: Application, monkeypatch: pytest.MonkeyPatch, part_bytes: int
) -> None:
    monkeypatch.setattr(link_setup, "PART_BYTES", part_bytes)
    app.ask("ACL SETUSER ann on >p &a* +subscribe", "ACL SETUSER bob on >p &b +subscribe")
    app.ask("HELLO 3 AUTH ann p", "SUBSCRIBE a a2", "AUTH bob p", "SUBSCRIBE b")
    proxy.fail_over()
    cluster.advance(1500)
    assert subscription_link_count(cluster) == 1
    assert proxy.client().ask("PUBLISH a x", "PUBLISH b y") == [1, 1]
    assert [message[-1] for message in app.take()] == [b"x", b"y"]


# -- deadlines


@pytest.mark.sweep
@pytest.mark.parametrize("first", [b"", b"*2\r\n"], ids=["nothing", "a part of the request"])
def test_an_idle_connection_has_the_whole_timeout(cluster: Cluster, first: bytes) -> None:
    proxy = VirtualProxy(cluster, failover_timeout_s=2.0)
    proxy.mute("node2")
    app = proxy.client().raw(first)
    proxy.fail_over()
    cluster.boot("node2").advance(3000)
    proxy.mute(cluster.leader().id)
    app.raw(b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n".removeprefix(first))
    proxy.fail_over()
    assert app.take() == [1]
