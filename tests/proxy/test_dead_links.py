"""A link that no longer delivers its requests is replaced, although the leader answers all polls."""

import pytest

from ironkv.proxy.cluster import link
from tests.support.sockets import End
from tests.support.virtual_cluster import Cluster
from tests.support.virtual_proxy import Application, VirtualProxy


def request_links(proxy: VirtualProxy) -> list[End]:
    return [end for end in proxy.ends_to("node2") if end.peer.protocol.is_proxied]


@pytest.mark.parametrize(("request_", "reply"), [("INCR n", 2), ("GET n", b"1"), ("BLPOP n 0", "-WRONGTYPE")])
def test_a_request_on_a_forgotten_link_is_sent_again(
    cluster: Cluster, proxy: VirtualProxy, app: Application, request_: str, reply: object
) -> None:
    assert app.ask("INCR n") == [1]
    [end] = request_links(proxy)
    end.forget(proxy.now)
    app.send(request_)
    cluster.advance(4_900)
    assert app.take() == []
    cluster.advance(1_400)
    assert [each.split()[0] if isinstance(each, str) else each for each in app.take()] == [reply]


def test_a_write_that_no_link_delivers_fails_in_time(
    cluster: Cluster, proxy: VirtualProxy, app: Application, caplog: pytest.LogCaptureFixture
) -> None:
    """With a wrong MTU, each new link works until the large request is sent on it."""
    assert app.ask("INCR n") == [1]
    take = End._take

    def drop_large(end: End, data: bytes | None) -> None:
        if data and len(data) > 1_400 and end.peer in request_links(proxy):
            end.forget(proxy.now)
        take(end, data)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(End, "_take", drop_large)
        app.send("SET k " + "x" * 3_000)
        cluster.advance(12_500)
    [error] = app.take()
    assert error.startswith("-UNKNOWN")
    assert error.endswith("the proxy cannot deliver this request to it; check firewalls and the MTU")
    assert "check firewalls and the MTU" in caplog.text
    app.send("INCR n")
    cluster.advance(200)
    assert app.take() == [2]


def test_a_slow_reply_is_no_dead_link(cluster: Cluster, proxy: VirtualProxy, app: Application) -> None:
    assert app.ask("INCR n") == [1]
    worker = proxy.client().send("BLPOP jobs 0")
    links = request_links(proxy)
    assert cluster.leader().client().ask("CLIENT PAUSE 30000 WRITE") == [b"OK"]
    app.send("INCR n")
    cluster.advance(31_000)
    assert (app.take(), worker.take()) == ([2], [])
    assert request_links(proxy) == links


def test_only_links_that_wait_for_a_reply_are_probed_often(
    cluster: Cluster, proxy: VirtualProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    probes: dict[End, tuple[object, ...]] = {}
    monkeypatch.setattr(link, "send_probes", lambda end, *settings: probes.update({end: settings}))
    worker = proxy.client()
    [end] = request_links(proxy)
    assert probes[end] == link.IDLE_PROBES
    worker.send("BLPOP jobs 3")
    cluster.advance(2_100)
    assert probes[end] == link.WAITING_PROBES
    cluster.advance(2_100)
    assert probes[end] == link.IDLE_PROBES


def test_a_write_on_a_link_that_a_firewall_resets_gets_its_reply(
    cluster: Cluster, proxy: VirtualProxy, app: Application
) -> None:
    """The reset may also mean CLIENT KILL, so the client is closed afterwards."""
    assert app.ask("INCR n") == [1]
    [end] = request_links(proxy)
    end.is_cut = True
    app.send("INCR n")
    end.reset(ConnectionResetError())
    cluster.advance(1_000)
    assert (app.take(), app.is_closed) == ([2], True)


@pytest.mark.parametrize("is_evicted", [False, True], ids=["killed", "evicted"])
def test_nothing_more_runs_for_a_client_whose_link_the_leader_resets(
    cluster: Cluster, proxy: VirtualProxy, app: Application, is_evicted: bool
) -> None:
    """The kernel sends a reset instead of an orderly close if the node has not read all input."""
    operator = cluster.leader().client()
    [id_] = app.ask("CLIENT ID")
    assert app.ask("INCR n", "WATCH " + " ".join(map(str, range(3_000)))) == [1, b"OK"]
    [end] = request_links(proxy)
    end.is_cut = True
    if is_evicted:
        assert operator.ask("CONFIG SET maxmemory-clients 1mb") == [b"OK"]
        cluster.advance(300)
    else:
        assert operator.ask(f"CLIENT KILL ID {id_}") == [1]
    app.send("INCR n")
    cluster.advance(100)
    end.reset(ConnectionResetError())
    cluster.advance(1_000)
    assert (app.take(), app.is_closed) == ([], True)
    assert operator.ask("GET n") == [b"1"]
    assert b"evicted_clients:%d\r\n" % is_evicted in operator.ask("INFO stats")[0]


def test_a_kill_that_also_hits_the_leader_tracker_closes_the_client(
    cluster: Cluster, proxy: VirtualProxy, app: Application
) -> None:
    """The proxy loses all its connections, as in a crash. Only the leader knows that this was a kill."""
    assert app.ask("INCR n") == [1]
    assert cluster.leader().client().ask("CLIENT KILL TYPE normal") == [2]
    cluster.advance(2_000)
    assert app.is_closed
    assert proxy.client().ask("INCR n") == [2]
