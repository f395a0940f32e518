"""The rules of `request_rules.refusals`: each command, with each reason, on each way to the leader."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import product
from typing import Any
from unittest import mock

import pytest

from ironkv.errors import LOADING, UNKNOWN, CommandError, NotAvailable, OutcomeUnknown, ReplyError
from ironkv.features.limits.rate_limits import LIMITED
from ironkv.features.scripts.scripts import WantsDebugger
from ironkv.request_rules.refusals import Consequence, consequence_of, is_relied_on, may_wait
from ironkv.server.client import Client as NodeClient
from ironkv.state.commands.table import Args, Command, RejectedName, every, find
from ironkv.state.slots import slot_of
from tests.modules.shards.node.conftest import shards  # noqa: F401
from tests.support.exceptions import Planted
from tests.support.proxy_stage import CROSS_SLOT, A, Stage
from tests.support.sharded_proxy import RoutingProxy
from tests.support.sockets import End
from tests.support.virtual_cluster import Client, Cluster, Maker, VirtualNode, encode
from tests.support.virtual_proxy import Application, VirtualProxy
from tests.support.virtual_shards import Shards

pytestmark = pytest.mark.extended

OK = b"OK"
QUEUED = b"QUEUED"
WAYS = ("leader", "follower", "proxy", "proxy with shards")


class Caller:
    """A client of a node or of the proxy."""

    def __init__(self, cluster: Cluster, client: Client | Application) -> None:
        self._cluster = cluster
        self._client = client

    def ask(self, *commands: str, ms: float = 0) -> list[Any]:
        self._client.send(*commands)
        self._cluster.advance(ms)
        return self._client.take()

    def take(self) -> list[Any]:
        return self._client.take()

    def end_input(self) -> None:
        """Send the end of the stream. That is all that a server sees of an ordinary `close()`."""
        if isinstance(self._client, Client):
            self._client.node.do(self._client.half_close)
        else:
            self._client.end.write_eof()
        self._cluster.settle()

    def send_and_close(self, *commands: str) -> None:
        """Send requests and the end of the stream, so that both have arrived before either is read."""
        client = self._client
        if isinstance(client, Client):
            client.transport.is_hung_up = True
            client.send(*commands)
            client.node.loop.call_soon(client.half_close)
        else:
            client.end.write(b"".join(encode(each.split()) for each in commands))
            client.end.write_eof()

    def send_and_vanish(self, *commands: str, error: Exception | None) -> None:
        """Send requests and call `close()`. A reset follows, or with TLS an end without an error."""
        client = self._client
        protocol = client.connection
        data = b"".join(encode(each.split()) for each in commands)

        def arrive() -> None:
            protocol.data_received(data)
            protocol.connection_lost(error)

        if isinstance(client, Client):
            client.node.do(arrive)
        else:
            arrive()
        self._cluster.settle()

    @property
    def is_closed(self) -> bool:
        if isinstance(self._client, Client):
            return self._client.transport.closed or self._client.transport.aborted
        return self._client.is_closed


@dataclass
class Way:
    """Three nodes that own the slot of the key `a`, and the way by which clients reach them."""

    name: str
    cluster: Cluster
    proxy: VirtualProxy | None

    def caller(self) -> Caller:
        """Return a new client that already has its link to the leader."""
        if self.proxy is not None:
            caller = Caller(self.cluster, self.proxy.client())
        elif self.name == "leader":
            caller = Caller(self.cluster, self.cluster.leader().client())
        else:
            caller = Caller(self.cluster, self.cluster.followers()[0].client())
        replies = caller.ask("DEL {a}none")
        while not replies:
            replies = caller.ask(ms=25)
        return caller

    def ask_leader(self, *commands: str) -> list[Any]:
        return self.cluster.leader().client().ask(*commands)

    @property
    def nodes(self) -> list[VirtualNode]:
        """The nodes of all shards."""
        if isinstance(self.proxy, RoutingProxy):
            return [node for shard in self.proxy.shards.all for node in shard.nodes.values()]
        return [*self.cluster.nodes.values()]


@pytest.fixture(params=WAYS)
def way(request: pytest.FixtureRequest) -> Way:
    if request.param == "proxy with shards":
        stage = Stage(request.getfixturevalue("shards"), (1, 3), failover_timeout_s=2)
        return Way(request.param, stage.second, stage.proxy)
    cluster = request.getfixturevalue("make_cluster")(on_follower_write="forward").boot()
    cluster.elect()
    proxy = VirtualProxy(cluster, failover_timeout_s=2) if request.param == "proxy" else None
    return Way(request.param, cluster, proxy)


# -- requests on which later ones rely

Obstacle = Callable[[VirtualNode, Args], Any]


@contextmanager
def rate_limit(node: VirtualNode, refused: Args) -> Iterator[None]:
    """Refuse one request as a bucket does that is empty for a moment."""

    def admit(client: NodeClient, requests: list[Args], size: int) -> list[Args]:
        return [RejectedName.because(CommandError(LIMITED), x) if x == refused else x for x in requests]

    node.server.loop.filters.append(admit)
    yield
    node.server.loop.filters.remove(admit)


def gate_with(error: ReplyError) -> Obstacle:
    @contextmanager
    def obstacle(node: VirtualNode, refused: Args) -> Iterator[None]:
        def admit(client: NodeClient, command: Command, args: Args) -> Command | ReplyError:
            return error if args == refused and not client.origin_node else command

        gate = WantsDebugger()  # any gate in front of the transaction will do
        with mock.patch.object(WantsDebugger, "admit", staticmethod(admit)):
            node.server.clients.close_gate(gate)
            yield
            node.server.clients.open_gate(gate)

    return obstacle


@contextmanager
def failing_step(node: VirtualNode, refused: Args) -> Iterator[None]:
    with mock.patch.dict(node.server.loop.executors, {find(refused).name: mock.Mock(side_effect=Planted)}):
        yield


@contextmanager
def failing_handler(node: VirtualNode, refused: Args) -> Iterator[None]:
    error = CommandError("ERR read aborted")
    with mock.patch.dict(node.server.loop.handlers, {find(refused).name: mock.Mock(side_effect=error)}):
        yield


@contextmanager
def spent_time(node: VirtualNode, refused: Args) -> Iterator[None]:
    """Let the earlier commands of a transaction use up its time."""
    with (
        mock.patch.object(node.server.reads.timer, "is_up", True),
        mock.patch.object(node.server.loop, "_is_refused", lambda client, command: command is find(refused)),
    ):
        yield


OBSTACLES: dict[str, Obstacle] = {
    "rate limit": rate_limit,
    "a reason of tomorrow": gate_with(CommandError("NEWCODE not now")),
    "a reason of tomorrow without a code": gate_with(CommandError("ERR not now")),
    "exception in the step": failing_step,
    "error of the handler": failing_handler,
}
SETTINGS = (
    "MULTI", "SELECT 0", "AUTH default x", "HELLO 2", "RESET", "READONLY", "READWRITE", "CLIENT REPLY ON",
    "CLIENT TRACKING OFF", "CLIENT CACHING YES", "CLIENT NO-EVICT ON", "CLIENT NO-TOUCH ON", "MONITOR",
    "SCRIPT DEBUG NO",
)  # fmt: skip


def ask_past(way: Way, obstacle: Obstacle, refused: str, caller: Caller, *requests: str) -> list[Any]:
    """Send requests while all nodes refuse one of them."""
    with ExitStack() as stack:
        for node in way.nodes:
            stack.enter_context(obstacle(node, refused.encode().split()))
        return caller.ask(*requests)


def is_error(reply: Any) -> bool:
    return isinstance(reply, str) and reply.startswith("-")


def test_no_command_is_left_out() -> None:
    tested = {find(each.encode().split()).name for each in SETTINGS}
    assert {each.name for each in every() if is_relied_on(each)} <= tested | {"QUIT"}
    tested = {find(each.encode().split()).name for each in BLOCKING}
    assert {each.name for each in every() if "blocking" in each.flags} == tested
    assert all(may_wait(find(each.encode().split()), each.encode().split()) for each in BLOCKING)


@pytest.mark.sweep
def test_nothing_runs_behind_a_refused_setting(way: Way) -> None:
    for name, obstacle in OBSTACLES.items():
        for setting in SETTINGS:
            caller = way.caller()
            replies = ask_past(way, obstacle, setting, caller, setting, "INCR a")
            assert ([*map(is_error, replies)], caller.is_closed) == ([True], True), (name, setting, replies)
    assert way.ask_leader("GET a") == [None]


@pytest.mark.parametrize("is_pipeline", [False, True])
def test_no_transaction_runs_behind_a_refused_watch(way: Way, is_pipeline: bool) -> None:
    transaction = ["MULTI", "INCR a", "EXEC"]
    caller = way.caller()
    for count, (name, obstacle) in enumerate(OBSTACLES.items(), 1):
        if is_pipeline:
            replies = ask_past(way, obstacle, "WATCH a", caller, "WATCH a", *transaction)
        else:
            replies = ask_past(way, obstacle, "WATCH a", caller, "WATCH a") + caller.ask(*transaction, ms=50)
        assert (is_error(replies[0]), replies[1:]) == (True, [OK, QUEUED, None]), name
        assert caller.ask("WATCH a", *transaction, ms=50) == [OK, OK, QUEUED, [count]], name


@pytest.mark.sweep
def test_nothing_runs_behind_a_refused_transaction_with_a_setting(way: Way) -> None:
    requests = ["MULTI", "INCR a", "AUTH default x", "DECR a", "EXEC"]
    for name, obstacle in OBSTACLES.items():
        if obstacle is failing_handler:
            continue  # the commands of a transaction meet their handlers only once it runs
        for refused in requests[-1:] if obstacle is failing_step else requests[1:]:
            caller = way.caller()
            replies = ask_past(way, obstacle, refused, caller, *requests, "INCR {a}later")
            assert (is_error(replies[-1]), caller.is_closed) == (True, True), (name, refused, replies)
    assert way.ask_leader("EXISTS a {a}later") == [0]


@pytest.mark.sweep
@pytest.mark.parametrize("setting", ["SELECT 0", "AUTH default x"])
def test_nothing_runs_behind_a_setting_that_fails_within_its_transaction(way: Way, setting: str) -> None:
    for obstacle in failing_handler, spent_time:
        caller = way.caller()
        replies = ask_past(
            way, obstacle, setting, caller, "MULTI", setting, "INCR a", "EXEC", "INCR {a}later"
        )
        assert ("read aborted" in str(replies[-1]), caller.is_closed) == (True, True)
    assert way.ask_leader("EXISTS {a}later") == [0]


def test_nothing_runs_behind_a_flaw_that_only_the_proxy_knows(shards: Shards) -> None:  # noqa: F811
    stage = Stage(shards)
    way = Way("proxy with shards", stage.second, stage.proxy)
    for setting, flaw in product(("SELECT 0", "AUTH default x"), ("on an earlier link", "CROSSSLOT")):
        caller = way.caller()
        begin = ["MULTI", setting, "INCR a"]
        if flaw == "CROSSSLOT":
            replies = caller.ask(*begin, "INCR b", "EXEC", "INCR {a}later", ms=50)
        else:
            ask_past(way, rate_limit, "DECR a", caller, *begin, "DECR a")
            for backend in [*stage.proxy.proxy.shards.table.owners[slot_of(b"a")].users]:
                backend.drop_link()
            replies = caller.ask("EXEC", "INCR {a}later", ms=300)
        assert (replies[-1][:10], caller.is_closed) == ("-EXECABORT", True), (setting, flaw)
        assert way.ask_leader("EXISTS a {a}later") == [0], (setting, flaw)


def test_a_write_behind_a_login_in_a_transaction_survives_a_failover(
    proxy: VirtualProxy, app: Application
) -> None:
    cluster = proxy.cluster
    assert app.ask("ACL SETUSER u on >p +@all ~*", "MULTI", "AUTH u p", "INCR a") == [OK, OK, QUEUED, QUEUED]
    cluster.automatic_disk = False
    app.send("EXEC", "INCR b")
    for end in proxy.ends_to(cluster.leader().id):
        end.piece = lambda: 1
    answer = app.data_received

    def lose_the_rest(data: bytes) -> None:
        answer(data)
        proxy.mute(cluster.leader().id)

    with mock.patch.object(app, "data_received", lose_the_rest):
        cluster.automatic_disk = True
        cluster.advance(50)
    assert app.take() == [[OK, 1]]
    proxy.fail_over()
    cluster.advance(200)
    assert app.take() == [1]


def test_nothing_runs_behind_a_transaction_with_a_setting_that_is_too_large(way: Way) -> None:
    for node in way.nodes:
        assert node.client().ask("CONFIG SET client-query-buffer-limit 1mb") == [OK]
    caller = way.caller()
    assert caller.ask("MULTI", "SELECT 0", f"SET a {'x' * 600_000}", ms=50) == [OK, QUEUED, QUEUED]
    assert "client-query-buffer-limit" in caller.ask(f"SET a {'x' * 600_000}", ms=50)[0]
    assert ([*map(is_error, caller.ask("EXEC", "PING", ms=50))], caller.is_closed) == ([True], True)


def test_the_connection_stays_open_where_nothing_relies_on_a_request(way: Way) -> None:
    caller = way.caller()
    for refused in ("CLIENT SETNAME x", "CLIENT SETINFO LIB-NAME x", "UNWATCH", "GET a"):
        assert ask_past(way, rate_limit, refused, caller, refused, "PING") == [f"-{LIMITED}", b"PONG"]
    replies = ask_past(way, rate_limit, "INCR a", caller, "MULTI", "INCR a", "EXEC", "PING")
    assert replies[2:] == ["-EXECABORT Transaction discarded because of previous errors.", b"PONG"]


MISTAKES = (
    "SELECT", "SELECT x", "SELECT 4294967296", "AUTH nobody x", "AUTH x", "AUTH x y z", "HELLO 4", "HELLO x",
    "HELLO 2 x", "HELLO 2 SETNAME \x01", "WATCH", "MULTI x", "CLIENT CACHING YES", "CLIENT REPLY x",
    "CLIENT NO-EVICT x", "CLIENT NO-TOUCH x", "CLIENT TRACKING x", "CLIENT TRACKING ON PREFIX a",
    "CLIENT TRACKING ON REDIRECT x", "CLIENT TRACKING ON REDIRECT 999", "CLIENT TRACKING ON OPTIN OPTOUT",
    "CLIENT TRACKING ON BCAST OPTIN", "CLIENT TRACKING ON BCAST PREFIX a PREFIX ab", "SCRIPT DEBUG x",
    "SCRIPT DEBUG YES", "SELECT 16",
)  # fmt: skip
"""Requests on which later ones would rely, and whose errors are the client's own fault."""


@pytest.mark.sweep
def test_the_reasons_of_redis_have_the_consequences_of_redis(way: Way) -> None:
    caller = way.caller()
    for refused in MISTAKES:
        if refused.startswith("SELECT ") and isinstance(way.proxy, RoutingProxy):
            continue  # with shards, every index but 0 gets an error that a single server does not give
        assert [*map(is_error, caller.ask(refused, "PING", ms=50))] == [True, False], refused
    for refused in ("WATCH a", "SELECT 0", "MULTI"):
        denial = gate_with(CommandError("NOPERM no"))
        assert ask_past(way, denial, refused, caller, refused, "PING") == ["-NOPERM no", b"PONG"]
    assert caller.ask("MULTI", "SELECT 0", "GET", "EXEC", "PING", ms=50)[-1] == b"PONG"
    assert caller.ask("MULTI", "INCR a", "EXEC", ms=50) == [OK, QUEUED, [1]]


@pytest.mark.usefixtures("timeouts_without_a_leader")
def test_a_transaction_does_not_run_behind_a_watch_without_a_majority(way: Way) -> None:
    caller = way.caller()
    for name in way.cluster.names:
        way.cluster.isolate(name)
    way.cluster.advance(250)  # the lease has ended, and the leader has not stepped down yet
    [reply] = caller.ask("WATCH a", ms=22_000)
    assert reply == OK if way.proxy else reply.startswith("-CLUSTERDOWN")
    way.cluster.heal(lose=True)
    way.cluster.elect()
    assert caller.ask("MULTI", "INCR a", "EXEC", ms=500) == [OK, QUEUED, None]
    assert caller.ask("MULTI", "INCR a", "EXEC", ms=500) == [OK, QUEUED, [1]]


@pytest.mark.sweep
@pytest.mark.usefixtures("timeouts_without_a_leader")
def test_nothing_runs_behind_a_transaction_with_a_setting_and_no_outcome(way: Way) -> None:
    caller = way.caller()
    assert caller.ask("MULTI", "SELECT 0", "INCR a", ms=50) == [OK, QUEUED, QUEUED]
    for name in way.cluster.names:
        way.cluster.isolate(name)
    replies = caller.ask("EXEC", "PING", ms=21_000)
    assert ([*map(is_error, replies)], caller.is_closed) == ([True], True), replies


def test_a_real_rate_limit_lets_no_write_into_the_wrong_database(proxy: VirtualProxy) -> None:
    leader = proxy.cluster.leader().client()
    app = proxy.client()
    assert leader.ask("CONFIG SET limits.rate_limit_user_commands 50") == [OK]
    assert app.ask(*["PING"] * 70, "SELECT 2")[-2:] == [f"-{LIMITED}", OK]
    proxy.cluster.advance(1_000)
    assert app.ask("SET k v", "SELECT 0", "EXISTS k") == [OK, OK, 0]


def test_a_refused_watch_survives_a_failover(proxy: VirtualProxy, app: Application) -> None:
    with rate_limit(proxy.cluster.leader(), [b"WATCH", b"a"]):
        assert app.ask("WATCH a") == [f"-{LIMITED}"]
    proxy.fail_over()
    app.send("MULTI", "INCR a", "EXEC")
    proxy.cluster.advance(200)
    assert app.take() == [OK, QUEUED, None]


def test_a_refused_watch_follows_its_transaction(shards: Shards) -> None:  # noqa: F811
    stage = Stage(shards)
    for home, detour, key in product("ab", ("", "a", "b"), "ab"):
        stage.ask(f"GET {home}")
        assert stage.ask("WATCH a b") == [CROSS_SLOT]
        stage.ask("GET a", "GET b")
        assert stage.ask("MULTI") == [OK]
        if detour:  # this error neither binds a slot nor fails the transaction
            assert stage.ask(f"WATCH {detour}")[0].startswith("-ERR WATCH inside MULTI")
        assert stage.ask(f"INCR {key}") + stage.ask("EXEC") == [QUEUED, None], (home, detour, key)


def test_a_standalone_client_does_not_expect_the_errors_of_shards(shards: Shards) -> None:  # noqa: F811
    stage = Stage(shards)
    for key in ("a", "b"):  # the failed watch binds the client to no slot
        assert stage.ask("WATCH a b")[0].startswith("-CROSSSLOT")
        assert stage.ask("MULTI", f"INCR {key}", "EXEC") == [OK, QUEUED, None]
        assert stage.ask("MULTI", "INCR {a}x", "EXEC", "MULTI", "INCR {b}x", "EXEC")[2::3] != [None, None]
    assert stage.ask("MGET {a}x {b}x") == [[b"2", b"2"]]
    assert stage.ask("WATCH a", "WATCH b", "MULTI", "INCR a", "EXEC")[1:] == [CROSS_SLOT, OK, QUEUED, None]
    assert stage.ask("SELECT 2", "INCR a") == ["-ERR SELECT is not allowed in cluster mode"]
    assert stage.app.is_closed
    # A client of Redis Cluster knows these errors, and puts the connection back into its pool.
    replies = stage.first.ask("WATCH a b", "WATCH a", "SELECT 2", "MULTI", "INCR b", "EXEC")
    assert replies[3:] == [OK, QUEUED, [1]]


@pytest.mark.parametrize(
    ("request_", "error", "consequence"),
    [
        ("SELECT 1", CommandError("BUSY script"), Consequence.NOTHING),
        ("AUTH x", CommandError("BUSY script"), Consequence.CLOSE),
        ("AUTH x", LOADING, Consequence.CLOSE),
        ("SCRIPT DEBUG NO", LOADING, Consequence.NOTHING),
        ("WATCH a", LOADING, Consequence.FAIL_WATCH),
        ("WATCH a", NotAvailable("NOTLEADER not leader"), Consequence.FAIL_WATCH),
        ("SELECT 1", OutcomeUnknown(UNKNOWN), Consequence.CLOSE),
    ],
)
def test_whether_redis_has_a_reason_depends_on_the_command(
    request_: str, error: ReplyError, consequence: Consequence
) -> None:
    command = find(request_.encode().split())
    assert consequence_of(command, error.wire, None, is_cluster_client=False) is consequence


# -- denials by users that are out of date

GRANTS = {
    "AUTH": ("ACL SETUSER app on >pw +@all ~app:*", "AUTH app pw"),
    "HELLO": ("ACL SETUSER app on >pw +@all ~app:*", "HELLO 2 AUTH app pw"),
    "AUTH without a user": ("ACL SETUSER default resetpass >pw", "AUTH pw"),
    "SELECT": ("ACL SETUSER old +select", "SELECT 1"),
    "MULTI": ("ACL SETUSER old +multi", "MULTI"),
    "WATCH": ("ACL SETUSER old +watch", "WATCH a"),
}
"""Changes of users, each with a request that fails without the change."""


def client_of_lagging_node(make_cluster: Maker, grant: str, *, has_noticed: bool) -> Client:
    """Return a client of a follower that has missed an acknowledged change, and is still cut off."""
    cluster = make_cluster(on_follower_write="forward").boot()
    admin = cluster.elect().client()
    assert admin.ask("ACL SETUSER old on >pw +@all ~* -select -multi -watch") == [OK]
    follower = cluster.followers()[0]
    client = follower.client()
    assert client.ask("AUTH old pw") == [OK]
    cluster.isolate(follower.id)
    if not has_noticed:
        follower.pause()
    assert Caller(cluster, admin).ask(grant, ms=6_000) == [OK]
    return client


@pytest.mark.sweep
@pytest.mark.parametrize("name", GRANTS)
def test_a_node_that_lags_unnoticed_catches_up_before_it_denies(make_cluster: Maker, name: str) -> None:
    grant, request = GRANTS[name]
    client = client_of_lagging_node(make_cluster, grant, has_noticed=False)
    client.send(request)
    client.node.resume()
    client.node.cluster.heal(lose=True)
    client.node.cluster.advance(1_000)
    assert [*map(is_error, client.take())] == [False]


@pytest.mark.sweep
@pytest.mark.parametrize("name", GRANTS)
def test_nothing_relies_on_the_denial_of_a_node_without_a_leader(make_cluster: Maker, name: str) -> None:
    grant, request = GRANTS[name]
    client = client_of_lagging_node(make_cluster, grant, has_noticed=True)
    refusal, *later = client.ask(request, "PING")
    assert refusal.startswith("-CLUSTERDOWN this node does not know")
    assert (later, client.transport.closed) == (([b"PONG"], False) if name == "WATCH" else ([], True))


def test_nothing_runs_behind_a_transaction_with_an_unconfirmed_denial(make_cluster: Maker) -> None:
    client = client_of_lagging_node(make_cluster, GRANTS["AUTH"][0], has_noticed=True).node.client()
    assert len(client.ask("MULTI", "AUTH app pw", "EXEC", "PING")) == 3
    assert client.transport.closed


def test_a_wrong_password_is_logged_once_and_before_the_round(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    cluster.elect()
    follower = cluster.followers()[0]
    client = follower.client().send("AUTH nobody x")
    denied = follower.features.authorizer.accounts.log.denied
    assert (client.take(), sum(denied.values())) == ([], 1)
    cluster.settle()
    assert (client.take()[0][:10], sum(denied.values())) == ("-WRONGPASS", 1)


def test_a_leader_without_leases_tells_the_proxy_of_a_revoked_password(make_cluster: Maker) -> None:
    cluster = make_cluster(reads="read_index").boot()
    admin = cluster.elect().client()
    proxy = VirtualProxy(cluster)
    assert admin.ask("ACL SETUSER app on >pw +@all ~*") == [OK]
    caller = Caller(cluster, proxy.client())
    assert caller.ask("AUTH app pw", ms=100) == [OK]
    assert admin.ask("ACL SETUSER app resetpass >new") == [OK]
    proxy.fail_over()
    assert (caller.ask("PING", ms=500), caller.is_closed) == ([], True)


# -- the checks of a queued command hold at EXEC


@pytest.mark.parametrize("through_proxy", [False, True])
def test_exec_refuses_what_a_new_shard_would_not_queue(shards: Shards, through_proxy: bool) -> None:  # noqa: F811
    first = shards.start(1)
    proxy = RoutingProxy(shards)
    transactions = [["ACL SETUSER x on"], ["SET a 1", "SET b 1"], ["FUNCTION FLUSH"]]
    if through_proxy:
        transactions += [["SET a 1", "FLUSHALL"], ["SELECT 1", "SET a 1"], ["SET a 1", "MONITOR"]]
    callers = [Caller(first, proxy.client() if through_proxy else first.client()) for _ in transactions]
    for caller, commands in zip(callers, transactions, strict=True):
        assert caller.ask("MULTI", *commands, ms=50) == [OK] + [QUEUED] * len(commands)
    shards.join(first)
    for caller, commands in zip(callers, transactions, strict=True):
        assert is_error(caller.ask("EXEC", ms=100)[0]), commands
    assert callers[0].ask("MULTI", "INCR b", "EXEC", ms=100) == [OK, QUEUED, [1]]
    assert first.ask("GET a", "ACL USERS") == [None, [b"default"]]


def test_exec_refuses_keys_beside_a_watch_from_before_the_shards(shards: Shards) -> None:  # noqa: F811
    first = shards.start(1)
    caller = Caller(first, RoutingProxy(shards).client())
    assert caller.ask("WATCH a", "MULTI", "SET b 1", ms=50) == [OK, OK, QUEUED]
    shards.join(first)
    assert "CROSSSLOT" in caller.ask("EXEC", ms=100)[0]


@pytest.mark.sweep
def test_exec_checks_users_and_limits_again(way: Way) -> None:
    admin = way.caller()
    assert admin.ask("ACL SETUSER u on >p +@all ~*", ms=300) == [OK]
    caller = way.caller()
    assert caller.ask("AUTH u p", "MULTI", "SET a 1", ms=300) == [OK, OK, QUEUED]
    assert admin.ask("ACL SETUSER u -set", ms=300) == [OK]
    assert "NOPERM" in str(caller.ask("EXEC", ms=50))

    assert admin.ask("MULTI", *[f"SET a {'x' * 600_000}"] * 2, ms=50) == [OK, QUEUED, QUEUED]
    for node in way.nodes:
        assert node.client().ask("CONFIG SET client-query-buffer-limit 1mb") == [OK]
    assert "client-query-buffer-limit" in admin.ask("EXEC", ms=50)[0]
    assert way.ask_leader("GET a") == [None]


# -- writes of clients that have left

BETWEEN_WRITES = (
    "PING", "SELECT 0", "AUTH default x", "HELLO 2", "RESET", "PUBLISH c m", "GET a", "WATCH a,MULTI,EXEC",
)  # fmt: skip
"""Requests that end a request group, or that wait for the writes in front of them."""


@pytest.mark.sweep
@pytest.mark.parametrize("error", [BrokenPipeError(), None], ids=["reset", "TLS"])
def test_a_pipeline_runs_to_its_end_although_its_client_has_left(way: Way, error: Exception | None) -> None:
    def clients() -> list[int]:
        return [len(node.server.clients.by_id) for node in way.nodes]

    before = clients()
    way.ask_leader("RPUSH {a}list job")
    for count, between in enumerate(BETWEEN_WRITES, 1):
        requests = [*between.split(","), "INCR a"] * 3
        way.caller().send_and_vanish(*requests, "BLPOP {a}list 0", "INCR a", error=error)
        way.cluster.advance(100)
        assert way.ask_leader("GET a", "LLEN {a}list") == [b"%d" % (3 * count), 1], between
    assert sum(clients()) - sum(before) == 1 + len(BETWEEN_WRITES)  # those of `ask_leader`


# -- blocking commands of clients that have left

BLOCKING = (
    "BLPOP {a}list 0", "BRPOP {a}list 0", "BLMOVE {a}list {a}taken LEFT LEFT 0",
    "BRPOPLPUSH {a}list {a}taken 0", "BLMPOP 0 1 {a}list LEFT", "BZPOPMIN {a}zset 0", "BZPOPMAX {a}zset 0",
    "BZMPOP 0 1 {a}zset MIN", "XREADGROUP GROUP g c BLOCK 0 STREAMS {a}stream >",
    "XREAD BLOCK 0 STREAMS {a}stream 0", "WAIT 9 0", "WAITAOF 0 9 0",
)  # fmt: skip
JOBS = ("RPUSH {a}list 1 2 3 4 5", "ZADD {a}zset 1 x 2 y 3 z", "XADD {a}stream 1-1 f v")
JOBS_LEFT = ("LLEN {a}list", "ZCARD {a}zset", "XPENDING {a}stream g - + 9", "EXISTS {a}later")


def workers_of(way: Way) -> dict[str, Caller]:
    way.ask_leader("XGROUP CREATE {a}stream g $ MKSTREAM")
    # At a node, WAIT ends with the term of its leader. Only the proxy sends it again.
    return {each: way.caller() for each in BLOCKING if way.proxy or not each.startswith("WAIT")}


def check_that_no_job_is_taken(workers: dict[str, Caller], cluster: Cluster, earlier: int) -> None:
    cluster.advance(1_000)
    assert cluster.leader().client().ask(*JOBS_LEFT) == [5, 3, [], 0]
    for request, worker in workers.items():
        assert (len(worker.take()), worker.is_closed) == (earlier, True), request


@pytest.mark.sweep
@pytest.mark.parametrize("moment", ["before", "during", "behind a write", "behind a read"])
def test_a_worker_that_leaves_during_a_failover_takes_no_job(way: Way, moment: str) -> None:
    cluster = way.cluster
    workers = workers_of(way)
    former = cluster.leader()
    earlier = {"behind a write": ["SET {a}done 1"], "behind a read": ["GET {a}done"]}.get(moment, [])

    def send() -> None:
        for request, worker in workers.items():
            worker.ask(*earlier, request, "INCR {a}later")

    if moment == "before":
        send()
    cluster.isolate(former.id)
    if way.proxy is not None:
        former.pause()
    if moment == "behind a read":
        cluster.advance(290)  # the lease ends
    if moment != "before":
        send()
    if way.name == "leader" and moment == "before":
        cluster.advance(1_000)  # once it has stepped down, it looks for the next leader as a follower does
    for worker in workers.values():
        worker.end_input()
    while not any(node.leading for node in cluster.nodes.values() if node is not former):
        cluster.now += 10
        cluster.turn()
        for pair in [pair for pair in cluster.wires if pair not in cluster.cut]:
            cluster.deliver(*pair)
        for node in cluster.nodes.values():
            node.finish()
    assert cluster.leader().client().ask(*JOBS) == [5, 3, b"1-1"]  # the producer has nothing to resume
    if way.proxy is None:  # a node's own clients depend on it, but the proxy does not
        cluster.heal(lose=True)
    elif earlier:
        cluster.advance(1_200)  # this is the first attempt of WAIT, which gets up to two seconds
    check_that_no_job_is_taken(workers, cluster, len(earlier))


def workers_that_take(way: Way) -> dict[str, Caller]:
    return {request: worker for request, worker in workers_of(way).items() if "WAIT" not in request}


@pytest.fixture(params=["plain", "TLS"])
def links(request: pytest.FixtureRequest, way: Way, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test also with links that the proxy cannot half-close."""
    monkeypatch.setattr(End, "can_write_eof", lambda end: request.param == "plain")


@pytest.mark.sweep
@pytest.mark.usefixtures("links")
@pytest.mark.parametrize("earlier", [[], ["LREM {a}busy 1 job"]], ids=["alone", "behind a write"])
def test_a_worker_that_leaves_during_a_pause_takes_no_job(way: Way, earlier: list[str]) -> None:
    workers = workers_that_take(way)
    way.ask_leader(*JOBS, "CLIENT PAUSE 500 ALL")
    if way.name == "follower" and not earlier:
        del workers["XREAD BLOCK 0 STREAMS {a}stream 0"]  # the follower itself has the entries
    for request, worker in workers.items():
        worker.ask(*earlier, request, "INCR {a}later")
        worker.end_input()
    check_that_no_job_is_taken(workers, way.cluster, len(earlier))


@pytest.mark.sweep
@pytest.mark.parametrize("earlier", [[], ["LREM {a}busy 1 job"]], ids=["alone", "behind a write"])
def test_a_worker_that_has_left_before_its_request_is_read_takes_no_job(way: Way, earlier: list[str]) -> None:
    """That is how a node or a proxy finds its sockets after it was stopped for a while."""
    workers = workers_that_take(way)
    way.ask_leader(*JOBS)
    for request, worker in workers.items():
        worker.send_and_close(*earlier, request, "INCR {a}later")
    check_that_no_job_is_taken(workers, way.cluster, len(earlier))


@pytest.mark.sweep
@pytest.mark.usefixtures("links")
def test_a_worker_that_leaves_while_the_leader_is_stopped_takes_no_job(way: Way) -> None:
    """The leader keeps its term, and finds the request and the notice of its end together."""
    workers = workers_that_take(way)
    del workers["XREAD BLOCK 0 STREAMS {a}stream 0"]  # it is answered as soon as it is read
    way.ask_leader(*JOBS)
    leader = way.cluster.leader()
    leader.pause()
    for request, worker in workers.items():
        worker.ask(request, "INCR {a}later")
        worker.end_input()
    leader.resume()
    check_that_no_job_is_taken(workers, way.cluster, 0)


def test_a_job_goes_to_the_next_worker_if_the_first_one_has_left_unnoticed(make_cluster: Maker) -> None:
    leader = make_cluster(1).boot().elect()
    first = leader.client()
    second = leader.client()
    assert first.ask("BLPOP jobs 0") == second.ask("BLPOP jobs 0") == []
    first.transport.is_hung_up = True
    assert leader.client().ask("RPUSH jobs 1") == [1]
    assert (first.take(), first.transport.closed, second.take()) == ([], True, [[b"jobs", b"1"]])


def test_a_job_for_a_newcomer_goes_only_to_a_worker_that_may_have_it(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    # No attempt follows the write, as if it had added more than expected. So the newcomer comes first.
    monkeypatch.setattr("ironkv.features.blocking.blocking._filled_by", lambda *args: {})
    leader = make_cluster(1).boot().elect()
    admin = leader.client()
    pops = [each for each in BLOCKING if each.startswith("B")]
    cases = [(pop, pop, fate) for pop in pops for fate in ("stays", "leaves", "is revoked")]
    for word in ("left", "right", "min", "max", "other"):
        for move in ("BRPOPLPUSH {a}list % 0", "BLMOVE {a}list % LEFT LEFT 0"):
            cases.append((move.replace("%", word), move.replace("%", word.upper()), "wants another key"))
    for earlier, later, fate in cases:
        assert admin.ask("FLUSHALL", "ACL SETUSER w on >p +@all allkeys") == [OK, OK]
        worker = leader.client()
        assert worker.ask("AUTH w p", earlier) == [OK]
        worker.transport.is_hung_up = fate == "leaves"
        if fate == "is revoked":
            assert admin.ask("ACL SETUSER w resetkeys") == [OK]
        newcomer = leader.client()
        replies = newcomer.ask("ZADD {a}zset 1 job" if "zset" in earlier else "RPUSH {a}list job", later)
        has_job = ["job" in str(each) for each in (worker.take(), replies)]
        assert has_job == [fate == "stays", fate != "stays"], (earlier, fate)
        worker.vanish()
        newcomer.vanish()


@pytest.mark.sweep
def test_a_client_that_leaves_during_wait_is_closed(way: Way) -> None:
    caller = way.caller()
    caller.send_and_close("INCR a", "WAIT 9 0", "INCR a")
    way.cluster.advance(2_500)
    assert (caller.take(), caller.is_closed) == ([1], True)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_worker_that_leaves_during_a_move_takes_no_job(shards: Shards, is_cancelled: bool) -> None:  # noqa: F811
    stage = Stage(shards)
    way = Way("proxy with shards", stage.second, stage.proxy)
    workers = workers_that_take(way)
    way.ask_leader(*JOBS)
    stage.freeze(A, stage.first)
    for request, worker in workers.items():
        worker.ask(request, "INCR {a}later")
    shards.advance(3_100 * (not is_cancelled))  # the shard stops the links, and the proxy tries again
    for worker in workers.values():
        worker.end_input()
    if is_cancelled:
        stage.first.ask("SHARDS CANCEL")
    shards.passes = lambda envelope, to: True
    shards.wait_for_moves()
    check_that_no_job_is_taken(workers, stage.second if is_cancelled else stage.first, 0)


@pytest.mark.sweep
def test_a_half_closed_client_gets_the_job_that_its_command_has_taken(way: Way) -> None:
    caller = way.caller()
    way.ask_leader("RPUSH {a}list 1 2")
    way.cluster.automatic_disk = False
    assert caller.ask("BLPOP {a}list 0", "INCR a", "BLPOP {a}list 0") == []
    caller.end_input()
    way.cluster.automatic_disk = True
    way.cluster.advance(300)
    assert (caller.take(), caller.is_closed) == ([[b"{a}list", b"1"], 1], True)
    assert way.ask_leader("LLEN {a}list") == [1]
