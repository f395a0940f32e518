"""Open discovery: what a client without a password can do, and what it cannot."""

import pytest

from ironkv.config.settings import Settings
from ironkv.features.cluster.discovery import SUBSCRIPTIONS_MAX
from ironkv.state.commands.table import every
from tests.support.virtual_cluster import Cluster, Maker

LEADER = [b"10.0.0.1", b"7000"]
ASK = "SENTINEL get-master-addr-by-name orders"
NOAUTH = "-NOAUTH Authentication required."


def with_password(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, discovery: str) -> Cluster:
    cluster = make_cluster(on_follower_write="forward")
    plain = cluster._settings

    def settings_of(name: str) -> Settings:
        settings = plain(name)
        settings.server.requirepass = "secret"
        settings.server.sentinel_master_name = "orders"
        settings.server.sentinel_discovery = discovery  # type: ignore[assignment]
        return settings

    monkeypatch.setattr(cluster, "_settings", settings_of)
    cluster.boot().elect("node1")
    return cluster.advance(500)


@pytest.fixture
def cluster(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    return with_password(make_cluster, monkeypatch, "open")


def test_discovery_needs_a_login_by_default(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    client = with_password(make_cluster, monkeypatch, "login").leader().client()
    assert client.ask(ASK, "PING", "SUBSCRIBE +switch-master") == [NOAUTH] * 3
    assert client.ask("HELLO 3")[0].startswith("-NOAUTH")
    assert client.ask("AUTH secret", ASK) == [b"OK", LEADER]


@pytest.mark.parametrize(
    "lines",
    [
        pytest.param(["HELLO 3", "CLIENT MAINT_NOTIFICATIONS ON", "CLIENT SETINFO LIB-NAME x",
                      "SENTINEL MASTERS"], id="redis-py"),
        pytest.param(["HELLO 3", "SENTINEL sentinels orders", "SENTINEL replicas orders"], id="redis-rb 5"),
        pytest.param(["CLIENT SETNAME app", "PING", "SENTINEL slaves orders"], id="RESP2"),
    ],
)  # fmt: skip
def test_clients_find_the_leader(cluster: Cluster, lines: list[str]) -> None:
    *replies, address = cluster.followers()[0].client().ask(*lines, ASK)
    assert address == LEADER
    assert not [reply for reply in replies if isinstance(reply, str)]


def test_only_the_commands_for_discovery_need_no_login(cluster: Cluster) -> None:
    served = set()
    client = cluster.leader().client()
    for command in every():
        if "no_auth" not in command.flags and not command.subcommands:
            words = command.name.split("|")
            words += ["x"] * (command.minimum - len(words))
            if NOAUTH[1:] not in str(client.ask(" ".join(words))):
                served.add(command.name.partition("|")[2] if words[0] == "SENTINEL" else command.name)
    assert served == {
        "GET-MASTER-ADDR-BY-NAME", "GET-PRIMARY-ADDR-BY-NAME", "MASTER", "MASTERS", "PRIMARY", "PRIMARIES",
        "REPLICAS", "SLAVES", "SENTINELS", "PING", "UNSUBSCRIBE", "PUNSUBSCRIBE",
        "CLIENT|SETNAME", "CLIENT|SETINFO", "CLIENT|CAPA", "CLIENT|MAINT_NOTIFICATIONS",
    }  # fmt: skip
    greeting, replicas = client.ask("HELLO 3", "SENTINEL REPLICAS orders")
    assert greeting[b"id"] == 0
    assert {each[b"slave-repl-offset"] for each in replicas} == {b"0"}
    assert client.ask("GET a", "AUTH secret", "GET a", "RESET", "GET a", ASK) == [
        NOAUTH, b"OK", None, b"RESET", NOAUTH, LEADER,
    ]  # fmt: skip


def test_subscriber_gets_failovers_and_nothing_else(cluster: Cluster) -> None:
    node = cluster.nodes["node3"]
    subscriber = node.client()
    assert subscriber.ask("SUBSCRIBE +switch-master +sdown", "PSUBSCRIBE *", "PING", "SUBSCRIBE news") == [
        [b"subscribe", b"+switch-master", 1], [b"subscribe", b"+sdown", 2], [b"psubscribe", b"*", 3],
        [b"pong", b""], NOAUTH,
    ]  # fmt: skip
    assert node.client().ask("AUTH secret", "PUBLISH news x", "PUBLISH +sdown x") == [b"OK", 0, 0]
    assert subscriber.take() == []
    cluster.elect("node2")
    change = b"orders 10.0.0.1 7000 10.0.0.1 7001"
    assert subscriber.take()[-2:] == [
        [b"message", b"+switch-master", change],
        [b"pmessage", b"*", b"+switch-master", change],
    ]
    assert [each[2] for each in subscriber.ask("UNSUBSCRIBE")] == [2, 1]
    subscriber.vanish()
    assert not node.features.discovery._subscribers


def test_subscriptions_without_a_login_are_limited(cluster: Cluster) -> None:
    lines = [f"SUBSCRIBE +{'a' * (1 + n // 2)}{'b' * (n % 2)}" for n in range(SUBSCRIPTIONS_MAX + 1)]
    refusal = cluster.leader().client().ask(*lines)[-1]
    assert refusal == "-ERR too many subscriptions for a client that has not logged in"


def test_clients_of_the_proxy_must_log_in(cluster: Cluster) -> None:
    assert (
        cluster.leader().client().ask("IRONKV ATTACH token NOTICES", ASK, "PSUBSCRIBE *")[1:] == [NOAUTH] * 2
    )
