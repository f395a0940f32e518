"""The client of a cluster, before nodes that a test controls, and before a real node with a busy script."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from ironkv import errors
from ironkv.admin.client import cluster_client
from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.cluster_client import ClusterClient, NoLeader
from ironkv.admin.client.connection import ErrorReply
from ironkv.admin.client.outcomes import Outcome, outcome_of
from ironkv.cli.__main__ import main
from ironkv.request_rules import retry_limit
from ironkv.state.rdb import file
from ironkv.testing import Server, wait_for

PORTS = (1, 2, 3)


class Nodes:
    """Three nodes on the ports 1 to 3, of which the last one leads at first."""

    def __init__(self) -> None:
        self.leader: int | None = 3
        self.term = 1
        self.down: set[int] = set()
        self.allows_status = True
        self.failures: list[Exception] = []
        """Failures of the next commands. An error reply is returned, and any other one ends the leader."""
        self.reply_s = 0.0
        """Seconds that the reply to a command takes."""
        self.status_s: dict[int, float] = {}
        """Seconds that the reply to RAFT STATUS takes, by port."""
        self.timeouts: list[float] = []
        """Seconds after which the client has given up on such a reply."""
        self.connected: list[int] = []
        self.received: list[int] = []
        """Port of each node that has got a command."""

    def connect(self, access: Access) -> FakeConnection:
        self.connected.append(access.port)
        if access.port in self.down:
            raise Unreachable(f"{access.port} is down")
        return FakeConnection(self, access.port)

    def execute(self, port: int) -> Any:
        self.received.append(port)
        if not self.failures:
            return port
        failure = self.failures.pop(0)
        if isinstance(failure, ErrorReply):
            return failure
        assert self.leader is not None
        self.leader = self.leader % 3 + 1
        self.term += 1
        raise failure


class FakeConnection:
    def __init__(self, nodes: Nodes, port: int) -> None:
        self._nodes = nodes
        self._port = port
        self._timeout_s = 0.0

    def call(self, *command: str) -> Any:
        assert command == ("RAFT", "STATUS")
        nodes = self._nodes
        if nodes.status_s.get(self._port, 0.0) > self._timeout_s:
            nodes.timeouts.append(self._timeout_s)
            if len(nodes.timeouts) > 20:
                raise ErrorReply("ERR the test has no more patience")
            raise TimeoutError
        if not nodes.allows_status:
            raise ErrorReply("NOPERM this user has no permissions")
        return {
            "cluster": "shop",
            "role": "leader" if nodes.leader == self._port else "follower",
            "term": nodes.term,
            "leader": f"n{nodes.leader}",
            "members": [{"id": f"n{port}", "host": "127.0.0.1", "port": port} for port in PORTS],
        }

    def pipeline(self, commands: Sequence[object]) -> list[Any]:
        if self._nodes.reply_s > self._timeout_s:
            raise TimeoutError
        return [self._nodes.execute(self._port) for _ in commands]

    def set_timeout(self, seconds: float) -> None:
        self._timeout_s = seconds

    def close(self) -> None:
        pass


@pytest.fixture
def nodes(monkeypatch: pytest.MonkeyPatch) -> Nodes:
    nodes = Nodes()
    monkeypatch.setattr(Access, "connect", lambda access, timeout: nodes.connect(access))
    monkeypatch.setattr(cluster_client, "PAUSE_S", 0.0)
    return nodes


def test_the_search_goes_to_the_leader_that_a_follower_names(nodes: Nodes) -> None:
    client = ClusterClient(Access(port=1))
    assert [client.call("PING"), client.call("PING")] == [3, 3]
    assert nodes.connected == [1, 3]
    assert (client.name, client.access.name) == ("shop", "n3")


def test_a_repeated_command_waits_longer_for_slow_disks(nodes: Nodes) -> None:
    nodes.reply_s = 3 * cluster_client.ANSWER_S
    assert ClusterClient(Access(port=3), patience_s=5).call("SET", "k", "v") == 3


@pytest.mark.parametrize("slow", [[3], PORTS], ids=["the leader", "all nodes"])
def test_the_search_waits_longer_for_overloaded_nodes(nodes: Nodes, slow: Sequence[int]) -> None:
    client = ClusterClient(Access(port=3))
    client.call("INFO")
    nodes.status_s.update(dict.fromkeys(slow, 3 * cluster_client.STATUS_S))
    assert client.call("INFO") == 3


def test_the_search_never_waits_longer_for_a_frozen_node_that_does_not_lead(nodes: Nodes) -> None:
    client = ClusterClient(Access(port=3))
    client.call("INFO")
    nodes.status_s[3] = float("inf")
    nodes.leader = None
    with pytest.raises(ErrorReply, match="no more patience"):
        client.call("INFO")
    assert set(nodes.timeouts) == {cluster_client.STATUS_S}


def test_only_the_first_node_of_all_must_answer(nodes: Nodes) -> None:
    nodes.down = {1}
    with pytest.raises(Unreachable, match=r"^1 is down"):
        ClusterClient(Access(port=1)).call("PING")
    assert ClusterClient(Access(), [Access(port=1), Access(port=2)]).call("PING") == 3


def test_nodes_that_await_the_founding_are_named(nodes):
    nodes.leader = None
    nodes.term = 0
    with pytest.raises(NoLeader, match=r"127\.0\.0\.1:\d is empty.*`ironkv members found`"):
        ClusterClient(Access(port=2), patience_s=0).find_leader()


def test_without_patience_each_node_is_asked_once(nodes: Nodes) -> None:
    nodes.leader = None
    with pytest.raises(NoLeader, match="shop was not available for 0 s: there is no leader"):
        ClusterClient(Access(port=2), patience_s=0).find_leader()
    assert sorted(nodes.connected) == [*PORTS]


def test_the_nodes_of_another_cluster_get_no_command(nodes: Nodes) -> None:
    with pytest.raises(NoLeader, match="belongs to shop"):
        ClusterClient(Access(), [Access(port=3)], "blog", patience_s=0).call("FLUSHALL")
    assert not nodes.received


def test_only_refused_commands_are_sent_again(nodes: Nodes) -> None:
    final = ErrorReply("WRONGTYPE")
    nodes.failures = [final, ErrorReply("TRYAGAIN later")]
    assert ClusterClient(Access(port=3)).pipeline([["A"], ["B"], ["C"]], repeatable=False) == [final, 3, 3]
    assert len(nodes.received) == 4


def test_commands_that_must_run_in_order_do_not_overtake_each_other_unnoticed(nodes: Nodes) -> None:
    client = ClusterClient(Access(port=3))
    nodes.failures = [ErrorReply("TRYAGAIN later")] * 2
    assert client.pipeline([["A"], ["B"]], repeatable=False, in_order=True) == [3, 3]
    nodes.failures = [ErrorReply("TRYAGAIN later")]
    with pytest.raises(ErrorReply) as raised:
        client.pipeline([["A"], ["B"]], repeatable=False, in_order=True)
    assert outcome_of(raised.value) is Outcome.UNKNOWN


@pytest.mark.parametrize("failure", [ConnectionResetError(), ErrorReply(errors.UNKNOWN)], ids=repr)
def test_an_unknown_outcome_is_repeated_only_if_that_is_safe(nodes: Nodes, failure: Exception) -> None:
    client = ClusterClient(Access(port=3))
    nodes.failures = [failure]
    with pytest.raises(type(failure)) as raised:
        client.call("INCR", "n", repeatable=False)
    assert outcome_of(raised.value) is Outcome.UNKNOWN
    assert len(nodes.received) == 1
    nodes.failures = [failure]
    assert client.call("SET", "n", 1) == nodes.leader


@pytest.mark.parametrize("any_node", [False, True])
def test_no_command_reaches_a_third_leader(nodes: Nodes, any_node: bool) -> None:
    nodes.failures = [ConnectionResetError(), TimeoutError()]
    with pytest.raises(ErrorReply, match="two leaders were lost"):
        ClusterClient(Access(port=3), any_node=any_node).call("KEYS", "*")
    assert nodes.received == [3, 1], "a follower would have tried further leaders"


def test_a_command_that_a_node_has_given_up_is_not_sent_again(nodes: Nodes) -> None:
    nodes.failures = [ErrorReply(str(retry_limit.NOT_REPEATED))]
    with pytest.raises(ErrorReply, match="two leaders were lost"):
        ClusterClient(Access(port=1), any_node=True).pipeline([["KEYS", "*"]])
    assert nodes.received == [1]


def test_any_node_will_do_until_it_redirects(nodes: Nodes) -> None:
    client = ClusterClient(Access(port=1), any_node=True)
    assert client.call("SET", "a", 1) == 1
    nodes.failures = [ErrorReply("READONLY You can't write against a read only replica.")]
    assert client.call("SET", "a", 1) == 3
    nodes.failures = [ErrorReply("MOVED 7 127.0.0.1:9")]
    assert client.call("SET", "a", 1) == 9


def test_a_user_who_may_not_see_the_leader_follows_the_errors(nodes: Nodes) -> None:
    nodes.allows_status = False
    nodes.failures = [ErrorReply("NOTLEADER not leader: the leader is n3 at 127.0.0.1:3")]
    assert ClusterClient(Access(port=1), any_node=True).call("SET", "a", 1) == 3
    with pytest.raises(ErrorReply, match="NOPERM"):
        ClusterClient(Access(port=1)).call("INFO")


@pytest.mark.system
def test_an_import_waits_for_a_busy_script(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "dump.rdb"
    with path.open("wb") as stream:
        file.write(stream, [(0, b"key", b"value", None)])
    with (
        Server(parent=tmp_path, settings={"limits": {"busy_reply_threshold": 20}}) as server,
        server.connect() as script,
        server.connect() as operator,
    ):
        script.send(["EVAL", "while true do end", 0])
        wait_for(lambda: isinstance(operator.pipeline([["PING"]])[0], ErrorReply), "the script is busy")
        refusals: list[ErrorReply] = []

        def end_script_after_a_refusal(error: ErrorReply) -> Outcome:
            if not refusals:
                operator.call("SCRIPT", "KILL")
            refusals.append(error)
            return outcome_of(error)

        monkeypatch.setattr(cluster_client, "outcome_of", end_script_after_a_refusal)
        assert main(["import", str(path), "-p", str(server.port), "--quiet"]) == 0
        assert refusals[0].code == "BUSY"
        assert operator.call("GET", "key") == b"value"
