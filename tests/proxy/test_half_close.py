"""Clients that close their sending side, and replies that read like refusals."""

import pytest

from ironkv.errors import UNKNOWN
from tests.support.sockets import End
from tests.support.virtual_cluster import Maker, encode
from tests.support.virtual_proxy import Application, VirtualProxy

pytestmark = pytest.mark.extended

PIPELINES = [
    (["INCR n", "BLPOP none 0", "INCR n"], [1]),
    (["INCR n", "XREAD BLOCK 0 STREAMS none $", "INCR n"], [1]),
]


@pytest.mark.sweep
@pytest.mark.parametrize("node", ["node1", "node2"], ids=["leader", "follower"])
@pytest.mark.parametrize(("requests", "replies"), PIPELINES)
def test_a_node_sends_the_earlier_replies(
    make_cluster: Maker, node: str, requests: list[str], replies: list[object]
) -> None:
    cluster = make_cluster(3, on_follower_write="forward").boot()
    leader = cluster.elect("node1")
    for turns in range(12):  # the input ends at each stage of the requests
        client = cluster.nodes[node].client().send(*requests)
        for _ in range(turns):
            cluster.turn()
        client.half_close()
        cluster.advance(50)
        assert (client.take(), client.transport.closed) == (replies, True), turns
        assert leader.client().ask("RPUSH none x", "GET n", "DEL n none") == [1, b"1", 2]


@pytest.mark.parametrize(("requests", "replies"), PIPELINES)
def test_the_proxy_sends_the_earlier_replies(
    proxy: VirtualProxy, app: Application, requests: list[str], replies: list[object]
) -> None:
    app.end.write(b"".join(encode(each.split()) for each in requests))
    app.end.write_eof()
    proxy.cluster.advance(500)
    assert (app.take(), app.is_closed) == (replies, True)


@pytest.mark.parametrize("wait", ["WAIT 3 0", "WAITAOF 0 3 0"])
def test_a_client_that_leaves_during_wait_gives_up_its_place(make_cluster: Maker, wait: str) -> None:
    leader = make_cluster(1).boot().elect()
    client = leader.client().send("INCR n", wait, "INCR n")
    client.half_close()
    leader.cluster.advance(2_100)
    assert (client.take(), client.transport.closed) == ([1], True)
    assert not leader.features.waits.waits


def test_a_client_of_the_proxy_that_leaves_during_wait_gives_up_its_place(
    proxy: VirtualProxy, app: Application
) -> None:
    app.send("INCR n", "WAIT 3 0")
    proxy.cluster.advance(50)
    app.end.write_eof()
    proxy.cluster.advance(2_500)
    assert (app.take(), app.is_closed) == ([1], True)
    assert not proxy.cluster.leader().features.waits.waits


@pytest.mark.parametrize(("timeout_ms", "replies"), [(500, [1, 2, 2]), (0, [1])])
def test_wait_gets_its_time_on_a_link_that_cannot_be_half_closed(
    proxy: VirtualProxy,
    app: Application,
    monkeypatch: pytest.MonkeyPatch,
    timeout_ms: int,
    replies: list[int],
) -> None:
    monkeypatch.setattr(End, "can_write_eof", lambda end: False)
    app.end.write(b"INCR n\r\nWAIT 3 %d\r\nINCR n\r\n" % timeout_ms)
    app.end.write_eof()
    proxy.cluster.advance(1_500)
    assert (app.take(), app.is_closed) == (replies, True)


def test_an_element_reaches_a_half_closed_client_through_a_failover(
    proxy: VirtualProxy, app: Application
) -> None:
    app.ask("RPUSH l a")
    proxy.mute(proxy.cluster.leader().id)
    app.send("BLPOP l 0")
    proxy.cluster.settle()
    app.end.write_eof()
    proxy.cluster.settle()
    proxy.fail_over()
    assert (app.take(), app.is_closed) == ([[b"l", b"a"]], True)


def test_an_element_reaches_the_client_of_a_stopping_proxy_through_a_failover(
    proxy: VirtualProxy, app: Application
) -> None:
    app.ask("RPUSH l a")
    proxy.mute(proxy.cluster.leader().id)
    app.send("BLPOP l 0")
    proxy.cluster.settle()
    proxy.proxy.drain()
    proxy.fail_over()
    assert (app.take(), app.is_closed) == ([[b"l", b"a"]], True)


@pytest.mark.parametrize("is_proxy_stopping", [True, False])
@pytest.mark.parametrize("has_element", [True, False])
def test_a_link_with_tls_loses_no_element(
    proxy: VirtualProxy,
    app: Application,
    monkeypatch: pytest.MonkeyPatch,
    is_proxy_stopping: bool,
    has_element: bool,
) -> None:
    """The node has said that the command waits, and its reply is under way when the client's input ends."""
    monkeypatch.setattr(End, "can_write_eof", lambda end: False)
    other = proxy.cluster.leader().client()
    app.send("BLPOP l 0")
    proxy.cluster.advance(100)
    if has_element:
        proxy.mute(proxy.cluster.leader().id)
        assert other.ask("RPUSH l a") == [1]
    if is_proxy_stopping:
        proxy.proxy.drain()
    else:
        app.end.write_eof()
    if has_element:
        proxy.cluster.settle()
        proxy.fail_over()
    proxy.cluster.advance(500)
    assert (app.take(), app.is_closed) == ([[b"l", b"a"]] if has_element else [], True)
    assert proxy.cluster.leader().client().ask("RPUSH l b", "LLEN l") == [1, 1]


@pytest.mark.sweep
@pytest.mark.parametrize("text", ["CLUSTERDOWN mine", "NOTLEADER mine", "MOVED 1 a:1", UNKNOWN])
@pytest.mark.parametrize("command", ["EVAL", "EVAL_RO"])
def test_the_error_of_a_script_is_passed_on(app: Application, command: str, text: str) -> None:
    request = encode([command, "return redis.error_reply(ARGV[1])", "0", text])
    assert app.raw(request + encode(["INCR", "n"])).take() == [f"-{text}", 1]


TEXTS = [
    "CLUSTERDOWN mine", "LOADING Redis is loading the dataset in memory", "NOAUTH Authentication required.",
    "NOSESSION mine", "NOTLEADER mine", "OK", "QUEUED", "REDIRECT a:1", "TRYAGAIN leadership",
    "READONLY You can't write against a read only replica.", "UNBLOCKED force unblock", UNKNOWN,
    "EXECABORT Transaction discarded because of: CLUSTERDOWN mine", "blocked", "final",
]  # fmt: skip


def _counting(text: str) -> bytes:
    """Return writes that count their runs, and reply with a text as an error, a status and a string."""
    results = "{err=ARGV[1]}", "{ok=ARGV[1]}", "'\\r\\n-' .. ARGV[1]"
    return b"".join(encode(["EVAL", f"redis.call('INCR', 'n') return {each}", "0", text]) for each in results)


@pytest.mark.parametrize("with_failover", [False, True])
def test_no_text_makes_the_proxy_repeat_a_write(
    proxy: VirtualProxy, app: Application, with_failover: bool
) -> None:
    app.ask("SET n 0")
    if with_failover:
        proxy.mute(proxy.cluster.leader().id)
    app.raw(b"".join(map(_counting, TEXTS)))
    if with_failover:
        proxy.fail_over()
    proxy.cluster.advance(500)
    replies = app.take()
    assert replies[::3] == [f"-{text}" for text in TEXTS]
    assert replies[2::3] == [f"\r\n-{text}".encode() for text in TEXTS]
    assert app.ask("GET n") == [b"%d" % (3 * len(TEXTS))]


def test_no_text_makes_a_follower_repeat_a_write(make_cluster: Maker) -> None:
    cluster = make_cluster(3, on_follower_write="forward").boot()
    cluster.elect("node1")
    client = cluster.nodes["node2"].client()
    for text in TEXTS:
        reply = client.call(b"EVAL", b"redis.call('INCR', 'n') return {err=ARGV[1]}", b"0", text.encode())
        assert text in str(reply)
    assert client.ask("GET n") == [b"%d" % len(TEXTS)]
