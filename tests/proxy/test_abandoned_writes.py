"""The proxy counts clients that leave with a write in flight, and the doctor explains that."""

import pytest

from ironkv.admin.diagnosis import proxy_checks
from tests.support.node_reports import verdict
from tests.support.virtual_cluster import Cluster
from tests.support.virtual_proxy import Application, VirtualProxy


@pytest.mark.sweep
@pytest.mark.parametrize("leave", ["close", "vanish"])
@pytest.mark.parametrize(
    ("requests", "count"),
    [(["INCR n"], 1), (["GET n", "MULTI", "INCR n", "EXEC"], 1), (["GET n"], 0), (["BLPOP jobs 0"], 0)],
)
def test_only_a_client_with_an_open_write_counts(
    cluster: Cluster, proxy: VirtualProxy, app: Application, requests: list[str], count: int, leave: str
) -> None:
    assert app.ask("INCR n") == [1]
    cluster.leader().pause()
    getattr(app.send(*requests).end, leave)()
    cluster.advance(50)
    assert proxy.proxy.statistics.abandoning_clients == count


def test_a_client_that_comes_and_goes_during_an_election_is_reported(
    cluster: Cluster, proxy: VirtualProxy, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    def warnings() -> list[str]:
        found = verdict(cluster, cluster.leader()).findings
        return [each.text for each in found if each.subject == "client timeouts"]

    assert app.ask("INCR n") == [1]
    app.end.close()
    assert not warnings()
    proxy.kill("node2")
    proxy.client().send("INCR n").end.write_eof()
    cluster.elect()
    (text,) = warnings()
    assert "with a write in flight (1 since" in text
    assert proxy.client().ask("GET n") == [b"2"]
    monkeypatch.setattr(proxy_checks, "ABANDONED_S", 1)
    cluster.advance(1_000)
    assert not warnings()
