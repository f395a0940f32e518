"""The proxy ends the wait of a blocked pop without losing a reply that the cluster does not store."""

import pytest

from tests.support.proxy_replacement import Replacement, replace
from tests.support.sockets import End
from tests.support.virtual_cluster import Cluster, Maker
from tests.support.virtual_proxy import Application, VirtualProxy

JOB = b"j" * 200


@pytest.fixture(params=["plain", "TLS"])
def cluster(make_cluster: Maker, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    monkeypatch.setattr(End, "can_write_eof", lambda end: request.param == "plain")
    made = make_cluster(max_kept_reply=100).boot()
    made.elect("node2")
    return made


@pytest.mark.sweep
@pytest.mark.parametrize("moment", ["the pop is not committed", "the reply is under way"])
@pytest.mark.parametrize("cause", ["replacement", "stop", "stop amid a pipeline", "end of input"])
def test_a_job_that_is_being_popped_arrives(
    proxy: VirtualProxy, app: Application, cause: str, moment: str
) -> None:
    cluster = proxy.cluster
    replacement = Replacement(proxy)
    earlier = ["PING"] * (cause == "stop amid a pipeline")
    app.ask(*earlier, "BLPOP jobs 0")
    link = proxy.ends_to("node2")[-1]
    link.is_cut = True
    if cause.startswith("stop"):
        proxy.proxy.drain()
        cluster.advance(150)  # the proxy still looks for the end of the pipeline
    followers = [node for node in cluster.nodes.values() if node.id != "node2"]
    if moment == "the pop is not committed":
        for node in followers:
            node.pause()
    cluster.leader().client().ask(b"RPUSH jobs " + JOB)
    if cause == "replacement":
        replacement.step()
    elif cause == "end of input":
        app.end.write_eof()
    cluster.advance(150)
    if moment == "the pop is not committed":
        for node in followers:
            node.resume()
    link.is_cut = False
    link.wake()
    cluster.advance(500)
    assert app.take() == [[b"jobs", JOB]]
    if cause == "replacement":
        replacement.finish()
        assert app.ask("LLEN jobs") == [0]
    else:
        assert app.is_closed


@pytest.mark.parametrize("cause", ["replacement", "stop amid a pipeline"])
def test_a_job_whose_pop_waits_for_hanging_disks_arrives(
    proxy: VirtualProxy, app: Application, cause: str
) -> None:
    cluster = proxy.cluster
    replacement = Replacement(proxy)
    earlier = ["PING"] * (cause != "replacement")
    app.ask(*earlier, "BLPOP jobs 0")
    cluster.automatic_disk = False
    cluster.leader().client().send(b"RPUSH jobs " + JOB)
    cluster.advance(50)
    if cause == "replacement":
        replacement.step()
    else:
        proxy.proxy.drain()
    cluster.advance(6_000)
    assert proxy.proxy.shards.first.is_in_outage
    cluster.automatic_disk = True
    cluster.advance(1_000)
    assert app.take() == [[b"jobs", JOB]]


def test_a_job_that_is_being_moved_arrives(proxy: VirtualProxy, app: Application) -> None:
    """Unlike the reply to a pop, a large reply to a move exists only on the link."""
    replacement = Replacement(proxy)
    app.ask("BLMOVE jobs taken LEFT LEFT 0")
    link = proxy.ends_to("node2")[-1]
    link.is_cut = True
    proxy.cluster.leader().client().ask(b"RPUSH jobs " + JOB)
    replacement.step()
    proxy.cluster.advance(150)
    link.is_cut = False
    link.wake()
    proxy.cluster.advance(500)
    assert app.take() == [JOB]


def test_a_pop_that_finds_nothing_waits_in_the_new_proxy(proxy: VirtualProxy, app: Application) -> None:
    app.send("BLPOP jobs 0")
    replace(proxy).client().ask(b"RPUSH jobs " + JOB)
    assert app.take() == [[b"jobs", JOB]]


def test_a_client_that_could_not_be_passed_goes_on(proxy: VirtualProxy, app: Application) -> None:
    replacement = Replacement(proxy)
    replacement.takes_clients = False
    app.send("BLPOP jobs 0")
    link = proxy.ends_to("node2")[-1]
    link.is_cut = True
    proxy.cluster.leader().client().ask(b"RPUSH jobs " + JOB)
    replacement.step()
    replacement.handover.end()
    link.is_cut = False
    link.wake()
    proxy.cluster.advance(500)
    app.send("LLEN jobs")
    proxy.cluster.advance(500)
    assert app.take() == [[b"jobs", JOB], 0]


@pytest.mark.parametrize("cluster", ["TLS"], indirect=True)
def test_a_dead_link_does_not_keep_the_client(proxy: VirtualProxy, app: Application) -> None:
    app.send("BLPOP jobs 0")
    proxy.ends_to("node2")[-1].forget(proxy.now)
    replace(proxy).client().ask("RPUSH jobs a")
    assert app.take() == [[b"jobs", b"a"]]
