"""Nodes that restart keep the proxy's subscribers, unless their data has gone back in time."""

import shutil
from pathlib import Path

import pytest

from ironkv.features.pubsub import subscription_links
from ironkv.proxy.client.pubsub.subscription_link import SubscriptionLink
from tests.support.proxy_subscribers import link_of, links_at, move_to, texts
from tests.support.virtual_proxy import Application, VirtualProxy

pytestmark = pytest.mark.extended

# node2 leads.


@pytest.fixture
def never_in_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """Treat each subscriber as the last of thousands."""
    monkeypatch.setattr(subscription_links, "PROGRESS_LINKS", 0)


def save(proxy: VirtualProxy, name: str) -> None:
    proxy.client().ask("SET k v")
    proxy.cluster.advance(200).nodes[name].client().send("SAVE")
    proxy.cluster.advance(200)


@pytest.mark.usefixtures("never_in_turn")
def test_a_follower_that_has_restarted_resumes_idle_subscribers(
    proxy: VirtualProxy, app: Application
) -> None:
    app.ask("SET first v", "SUBSCRIBE a")
    save(proxy, "node3")
    proxy.kill("node3")
    proxy.cluster.boot("node3").advance(200)
    move_to(proxy, "node3")
    assert (links_at(proxy.cluster), app.is_closed) == (["node3"], False)


@pytest.mark.usefixtures("never_in_turn")
def test_the_progress_leaves_before_the_leadership(
    proxy: VirtualProxy, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = proxy.cluster
    app.ask("SET first v", "SUBSCRIBE a")
    save(proxy, "node2")
    cluster.cut = {("node2", "node1"), ("node2", "node3")}
    leader = cluster.leader()
    leader.do(lambda: leader.driver.transfer("node3"))
    cluster.settle()
    link_of(proxy).is_cut = True  # the proxy will hear of node3 first
    with monkeypatch.context() as patch:
        patch.setattr(SubscriptionLink, "_connect", lambda self: None)  # thousands of other links are ahead
        cluster.heal()
        cluster.advance(200)
        proxy.kill("node2")
        cluster.boot("node2").advance(200).elect("node2")
        cluster.advance(500)
    cluster.advance(1_000)
    assert (links_at(cluster), app.is_closed) == (["node2"], False)


def test_a_new_leader_knows_whether_subscribers_are_still_arriving(
    proxy: VirtualProxy, app: Application
) -> None:
    """It does not hand over before they have, if it is told to stop."""
    app.ask("SUBSCRIBE a")
    assert not proxy.cluster.leader().features.subscription_links.is_resuming
    move_to(proxy, "node3")
    links = proxy.cluster.leader().features.subscription_links
    assert links.is_resuming
    proxy.cluster.advance(1_500)
    assert not links.is_resuming


def restart_all(proxy: VirtualProxy, *, copy: tuple[Path, Path] | None = None) -> None:
    """Restart the nodes, and copy a directory while they are down. The proxy connects a second later."""
    for name in proxy.cluster.names:
        proxy.kill(name)
    if copy is not None:
        shutil.rmtree(copy[1], ignore_errors=True)
        shutil.copytree(*copy)
    proxy.connect_error = OSError("Connection refused")
    proxy.cluster.advance(1_000).boot().elect("node2")


def reconnect(proxy: VirtualProxy) -> None:
    proxy.connect_error = None
    proxy.cluster.advance(1_000)


@pytest.mark.sweep
@pytest.mark.parametrize("is_rewound", [False, True])
@pytest.mark.parametrize("has_progress", [False, True])
@pytest.mark.parametrize("count", [1, 3])
def test_a_subscriber_is_closed_if_the_nodes_start_from_older_copies(
    proxy: VirtualProxy,
    app: Application,
    tmp_path_factory: pytest.TempPathFactory,
    monkeypatch: pytest.MonkeyPatch,
    count: int,
    has_progress: bool,
    is_rewound: bool,
) -> None:
    """Both histories continue the copies in the same term."""
    cluster = proxy.cluster
    copies = tmp_path_factory.mktemp("copies") / "nodes"
    if not has_progress:
        monkeypatch.setattr(subscription_links, "PROGRESS_LINKS", 0)
    app.ask("SET first v", "SUBSCRIBE a")
    restart_all(proxy, copy=(cluster.path, copies))
    reconnect(proxy)
    for _ in range(count):
        proxy.client().ask("PUBLISH a old")
    cluster.advance(200)
    restart_all(proxy, copy=(copies, cluster.path) if is_rewound else None)
    proxy.connect_error = None
    with monkeypatch.context() as patch:
        patch.setattr(SubscriptionLink, "_connect", lambda self: None)
        cluster.advance(1_000)
        for _ in range(5):
            proxy.client().ask("PUBLISH a new")
    reconnect(proxy)
    new = [] if is_rewound else [b"new"] * 5
    assert (texts(app), app.is_closed) == ([b"old"] * count + new, is_rewound)


def test_a_link_may_break_among_the_missed_messages_of_a_new_term(
    proxy: VirtualProxy, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    app.ask("SUBSCRIBE a")
    with monkeypatch.context() as patch:
        patch.setattr(SubscriptionLink, "_connect", lambda self: None)
        proxy.fail_over()
        for text in "123":
            proxy.client().ask(f"PUBLISH a {text}")
    pass_on = SubscriptionLink._pass_on

    def break_once(link: SubscriptionLink, wire: bytes) -> None:
        pass_on(link, wire)
        if wire.endswith(b"2\r\n"):
            link.on_lost(None)

    monkeypatch.setattr(SubscriptionLink, "_pass_on", break_once)
    proxy.cluster.advance(2_000)
    assert (texts(app), app.is_closed) == ([b"1", b"2", b"3"], False)
