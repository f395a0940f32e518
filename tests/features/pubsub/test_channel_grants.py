"""A resumed subscriber gets no message from before its user was allowed to subscribe."""

import pytest

from ironkv.resp.positions import LOG
from tests.support.proxy_subscribers import publish_unheard, texts
from tests.support.subscription_links import cluster, messages, open_link, report
from tests.support.virtual_cluster import Cluster
from tests.support.virtual_proxy import VirtualProxy

__all__ = ["cluster"]

READER = "ACL SETUSER u on >p &a &b +subscribe +get"


def replayed(cluster: Cluster, before: list[str], change: list[str], *later: str) -> list[bytes] | None:
    """Return what the user `u` gets of a message before `change` and one after it, or None if refused."""
    admin = cluster.leader().client()
    for request in (*before, "PUBLISH a early", *change, "PUBLISH a late"):
        assert not str(admin.ask(request)[0]).startswith("-")
    cluster.advance(100)
    link = open_link(cluster, "node1", "AUTH u p", "SUBSCRIBE a", *later)
    cluster_id = report(link)[0].decode()
    link.send(f"IRONKV FEED-FROM {cluster_id} x {LOG} 0")
    cluster.advance(10)
    reply, *sent = messages(link)
    if reply == b"OK":
        return [each[2] for each in sent]
    assert (reply, sent) == ("-ERR the user has got its access to channels after the link was lost", [])
    return None


@pytest.mark.parametrize(
    ("before", "change"),
    [
        ([], [READER]),
        ([READER], ["ACL DELUSER u", READER]),
        ([f"{READER} off"], ["ACL SETUSER u on"]),
        ([f"{READER} resetchannels &b"], ["ACL SETUSER u &a"]),
        ([f"{READER} resetchannels &b"], ["ACL SETUSER u allchannels"]),
        ([f"{READER} -subscribe"], ["ACL SETUSER u +@pubsub"]),
        ([f"{READER} resetchannels (&a +get)"], ["ACL SETUSER u (&a +subscribe)"]),
    ],
)
def test_no_message_from_before_a_grant(cluster: Cluster, before: list[str], change: list[str]) -> None:
    assert replayed(cluster, before, change) is None


def test_an_older_login_does_not_help(cluster: Cluster) -> None:
    assert replayed(cluster, ["ACL SETUSER old on >p"], [READER], "AUTH old p") is None


@pytest.mark.parametrize(
    "change", ["SETUSER other on &* +@all", "SETUSER u >new", "SETUSER u resetchannels &a -get +set ~*"]
)
def test_other_changes_leave_the_messages(cluster: Cluster, change: str) -> None:
    assert replayed(cluster, [READER], [f"ACL {change}"]) == [b"early", b"late"]


@pytest.mark.extended
def test_subscriber_survives_a_failover_after_changes_of_users(make_cluster) -> None:
    cluster = make_cluster().boot()
    cluster.elect("node2")
    proxy = VirtualProxy(cluster)
    proxy.client().ask(READER)
    app = proxy.client()
    app.ask("AUTH u p", "SUBSCRIBE a")
    proxy.client().ask("PUBLISH a 1", "ACL SETUSER u &c")
    publish_unheard(
        proxy, "PUBLISH a 2", "ACL SETUSER other on &* +@all", "ACL SETUSER u >new", "PUBLISH a 3"
    )
    proxy.fail_over()
    assert texts(app) == [b"1", b"2", b"3"]
