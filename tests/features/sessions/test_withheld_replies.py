"""The replies of administrative commands stay out of the log, and all other replies survive a failover."""

from typing import Any

import pytest

from ironkv.state.machine.receipts import Receipt, Recorder
from tests.support.virtual_cluster import Cluster, Maker
from tests.support.virtual_proxy import VirtualProxy

pytestmark = pytest.mark.extended

PASSWORD = "the-password"
PIPELINES = {
    "in front of a write": ["CONFIG GET requirepass", "ACL GENPASS", "INCR n"],
    "between writes": ["INCR n", "CONFIG GET requirepass", "ACL GENPASS", "INCR n"],
    "between scripts": ["EVAL return(1) 0", "ACL GENPASS", "EVAL return(redis.call('incr','n')) 0"],
    "transaction that writes": ["MULTI", "CONFIG GET requirepass", "ACL GENPASS", "INCR n", "EXEC"],
    "transaction that reads": ["INCR n", "MULTI", "SELECT 0", "GET n", "ACL GENPASS", "EXEC", "INCR n"],
    "rejected rule": ["INCR n", f"ACL SETUSER app {PASSWORD}", "INCR n"],
    "rejected rule in a transaction": ["MULTI", f"ACL SETUSER app {PASSWORD}", "INCR n", "EXEC"],
    "rejected setting": ["INCR n", f"CONFIG SET {PASSWORD} requirepass", "INCR n"],
    "unknown command": ["INCR n", f"CONFG SET requirepass {PASSWORD}", "INCR n"],
}


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    made = make_cluster(on_follower_write="forward", server={"requirepass": PASSWORD}).boot()
    made.elect("node1")
    return made.advance(200)


@pytest.mark.sweep
@pytest.mark.parametrize("way", ["proxy", "follower"])
@pytest.mark.parametrize("name", PIPELINES)
def test_no_receipt_holds_a_secret(
    cluster: Cluster, way: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    receipts: list[Receipt | None] = []
    build = Recorder.receipt

    def observed(recorder: Recorder, items: Any) -> Receipt | None:
        receipts.append(build(recorder, items))
        return receipts[-1]

    client = VirtualProxy(cluster).client() if way == "proxy" else cluster.nodes["node2"].client()
    assert client.ask(f"AUTH {PASSWORD}", "SET n 0") == [b"OK", b"OK"]
    monkeypatch.setattr(Recorder, "receipt", observed)
    monkeypatch.setattr("secrets.token_hex", lambda size: PASSWORD.ljust(2 * size, "0"))
    client.send(*PIPELINES[name])
    cluster.advance(100)
    assert PASSWORD in str(client.take())
    assert any(receipts)
    assert PASSWORD not in str(receipts)


@pytest.mark.parametrize("rule", ["{}", "#{}", "!{}", "({})"])
def test_invalid_rule_is_not_logged(cluster: Cluster, rule: str) -> None:
    leader = cluster.leader()
    client = leader.client()
    assert client.ask(f"AUTH {PASSWORD}") == [b"OK"]
    applied = leader.group.machine.applied
    (reply,) = client.ask(f"ACL SETUSER app on {rule.format(PASSWORD)}")
    assert reply.startswith("-ERR Error in ACL SETUSER modifier")
    assert leader.group.machine.applied == applied


def test_other_replies_of_the_pipeline_survive_a_failover(cluster: Cluster) -> None:
    proxy = VirtualProxy(cluster)
    app = proxy.client()
    assert app.ask(f"AUTH {PASSWORD}", "SET n 0") == [b"OK", b"OK"]
    proxy.mute("node1")
    app.send("CONFIG GET *", "PING", "INFO server", "CONFIG SET timeout 0", "SLOWLOG LEN", "GET n", "INCR n")
    proxy.fail_over()
    withheld, pong, info, *others = app.take()
    assert withheld.startswith("-UNKNOWN ")
    assert pong == b"PONG"
    assert b"redis_version" in info
    assert others == [b"OK", 0, b"0", 1]


def test_other_replies_of_a_transaction_survive_a_failover(cluster: Cluster) -> None:
    proxy = VirtualProxy(cluster)
    app = proxy.client()
    assert app.ask(f"AUTH {PASSWORD}", "SET n 0") == [b"OK", b"OK"]
    proxy.mute("node1")
    app.send("MULTI", "GET n", "ACL GENPASS", "PING", "EXEC", "INCR n")
    proxy.fail_over()
    *_, (value, withheld, pong), number = app.take()
    assert str(withheld).startswith("UNKNOWN ")
    assert (value, pong, number) == (b"0", b"PONG", 1)
