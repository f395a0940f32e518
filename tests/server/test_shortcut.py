"""The shortcut must do what the request loop does, whatever the state of the client and of the node."""

import random
import re
from collections.abc import Callable
from typing import Any

import pytest

from ironkv.server.shortcut import Shortcut
from ironkv.state.commands.admin.slowlog import NEVER
from ironkv.state.commands.table import every
from tests.sim.whole.checks import state_of
from tests.support.virtual_cluster import Client, Maker, VirtualNode, encode

COMMANDS = (
    "SET {k} {v}", "SET {k} {v}", "GET {k}", "GET {k}", "get {k}", "Get {k}", "INCR {k}", "DEL {k}",
    "SET {k} {v} NX", "SET {k} {v} PX 40", "SETNX {k} {v}", "MGET {k} {k}", "HSET h{k} f {v}", "HGETALL h{k}",
    "HGET h{k} f", "SADD s{k} {v}", "SISMEMBER s{k} {v}", "LPUSH l{k} {v}", "LPOP l{k}", "BLPOP l{k} 0.02",
    "GET h{k}", "INCR h{k}", "EXISTS {k}", "TTL {k}", "EXPIRE {k} 1", "GET", "SET {k}", "NOSUCH", "PING",
    "STRLEN {k}", "EVAL return{{redis.call('GET','{k}')}} 0", "EVAL return{{redis.call('INCR','{k}')}} 0",
    "PUBLISH c {v}",
)  # fmt: skip
"""Commands on a key {k} with a value {v}."""
STATES = (
    "MULTI", "EXEC", "DISCARD", "WATCH 1", "UNWATCH", "SELECT 1", "SELECT 0", "CLIENT REPLY OFF",
    "CLIENT REPLY ON", "CLIENT REPLY SKIP", "CLIENT NO-TOUCH ON", "CLIENT NO-TOUCH OFF", "HELLO 3", "HELLO 2",
    "SUBSCRIBE c", "UNSUBSCRIBE c", "CLIENT TRACKING ON", "CLIENT TRACKING ON OPTIN",
    "CLIENT TRACKING ON OPTOUT", "CLIENT TRACKING ON BCAST", "CLIENT TRACKING OFF", "CLIENT CACHING YES",
    "CLIENT CACHING NO", "CLIENT PAUSE 30 WRITE", "CLIENT PAUSE 30", "CLIENT UNPAUSE", "MONITOR", "FLUSHALL",
    "ACL SETUSER u ~* +@all", "AUTH u x", "AUTH u x", "RESET", "SWAPDB 0 1",
    "CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0",
)  # fmt: skip
"""Commands that change the state of a client or of the node."""
CHUNKS = 120
OWN_STATES = (
    ("MULTI", "QUEUED", "DISCARD"),
    ("CLIENT REPLY OFF", "", "CLIENT REPLY ON"),
    ("CLIENT NO-TOUCH ON", "1", "CLIENT NO-TOUCH OFF"),
    ("CLIENT TRACKING ON", "1", "CLIENT TRACKING OFF"),
    ("SUBSCRIBE c", "-ERR Can't execute 'get'", "UNSUBSCRIBE c"),
    ("AUTH limited x", "-NOPERM", "RESET"),
)
"""Command that begins a state of its client, reply to GET meanwhile, and command that ends the state."""
OTHERS_STATES = (
    ("ACL SETUSER default -get", "-NOPERM", "ACL SETUSER default +@all"),
    ("MONITOR", "1", "RESET"),
    ("CLIENT PAUSE 1000", "", "CLIENT UNPAUSE"),
    ("CLIENT PAUSE 1000 WRITE", "1", "CLIENT UNPAUSE"),
    ("CONFIG SET limits.rate_limit_user_commands 999", "1", "CONFIG SET limits.rate_limit_user_commands 0"),
)
"""Another client begins and ends these states."""
NODE_STATES: dict[str, tuple[Callable[[VirtualNode], object], str, Callable[[VirtualNode], object]]] = {
    "transfer": (
        lambda node: node.group.events.transfer_changed(True), "1",
        lambda node: node.group.events.transfer_changed(False)
    ),
    "suspect state": (
        lambda node: node.state_machine.set_suspect(1),
        "",
        lambda node: node.state_machine.set_suspect(0),
    ),
}  # fmt: skip
"""The node begins and ends these states itself."""


def replies(client: Client) -> bytes:
    """Return all that a client has received, without the time of day in the lines of MONITOR."""
    return re.sub(rb"\+\d{10}\.\d{6} ", b"+", bytes(client.transport.sent))


def outcome(make_cluster: Maker, seed: int) -> list[Any]:
    """Return the replies, the statistics and the state after random requests of several clients."""
    rng = random.Random(seed)
    for row in every():
        row.usage.clear()
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    node.server.command_stats.slow_ns = NEVER
    clients = [node.client() for _ in range(4)]
    clients[0].ask("ACL SETUSER u on nopass +@read ~1")
    found: list[Any] = []
    for _ in range(CHUNKS):
        client = rng.choice(clients)
        if client.transport.closed or client.transport.aborted:
            continue
        forms = [rng.choice(STATES if rng.random() < 0.12 else COMMANDS)] * rng.choice([1, 1, 1, 4, 9])
        if rng.random() < 0.2:
            forms += rng.choices(COMMANDS, k=rng.randrange(4))
        chunk = [form.format(k=rng.randrange(4), v=rng.choice(["7", "x", "y" * 300])) for form in forms]
        client.raw(b"".join(encode(command.encode().split()) for command in chunk))
        if rng.random() < 0.7:
            cluster.settle()
        if rng.random() < 0.4:
            cluster.advance(rng.choice([1, 5, 30, 100]))
        found.append((chunk, [*map(replies, clients)]))
    cluster.advance(1_000)
    usages = {row.name: row.usage for row in every()}
    return [
        *found,
        [*map(replies, clients)],
        {name: (usage.count, usage.unfinished, usage.failed) for name, usage in usages.items()},
        (
            node.keyspace.counters.hits,
            node.keyspace.counters.misses,
            node.server.statistics.commands_processed,
            node.server.statistics.bytes_out,
        ),
        state_of(node.keyspace),
    ]


@pytest.mark.parametrize("seed", range(8))
def test_shortcut_does_what_the_loop_does(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    short = outcome(make_cluster, seed)
    for name in ("run_gets", "run_writes", "run_empty_pop"):
        monkeypatch.setattr(Shortcut, name, lambda *_: None)
    for one, other in zip(short, outcome(make_cluster, seed), strict=True):
        assert one == other


@pytest.fixture
def client(make_cluster: Maker) -> Client:
    """Return a client without special state, whose last request took the shortcut."""
    client = make_cluster(1).boot().elect().client()
    client.ask("ACL SETUSER limited on >x ~* +@all -get", "SET a 1")
    assert takes_shortcut(client)
    return client


def takes_shortcut(client: Client) -> bool:
    """Send two GETs, and return whether the shortcut ran them."""
    shortcut = client.node.server.loop.shortcut
    taken = [False]
    run_gets = shortcut.run_gets

    def run(*chunk: Any) -> bool:
        taken[0] = run_gets(*chunk)
        return taken[0]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(shortcut, "run_gets", run)
        client.ask("GET a", "GET a")
    return taken[0]


def check_state(client: Client, begin: Callable[[], object], reply: str, end: Callable[[], object]) -> None:
    """Check that a state takes effect at the client's next request, and gives way to the shortcut again."""
    begin()
    client.node.cluster.settle()
    client.take()
    client.replies.clear()
    takes_shortcut(client)
    found = [each.decode() if type(each) is bytes else each[: len(reply)] for each in client.replies]
    assert found == [reply] * (2 if reply else 0)
    end()
    client.node.cluster.advance(1_000)
    client.ask("GET a")
    assert takes_shortcut(client)
    assert client.replies[-1] == b"1"


@pytest.mark.parametrize(("begin", "reply", "end"), OWN_STATES)
def test_own_state_takes_effect_at_once(client: Client, begin: str, reply: str, end: str) -> None:
    check_state(client, lambda: client.ask(begin), reply, lambda: client.ask(end))


@pytest.mark.parametrize(("begin", "reply", "end"), OTHERS_STATES)
def test_state_from_another_client_takes_effect_at_once(
    client: Client, begin: str, reply: str, end: str
) -> None:
    other = client.node.client()
    check_state(client, lambda: other.ask(begin), reply, lambda: other.ask(end))


@pytest.mark.parametrize("state", NODE_STATES)
def test_state_of_the_node_takes_effect_at_once(client: Client, state: str) -> None:
    begin, reply, end = NODE_STATES[state]
    check_state(client, lambda: begin(client.node), reply, lambda: end(client.node))


def test_long_script_takes_effect_at_once(client: Client) -> None:
    author = client.node.client()
    other = client.node.client()
    script = encode([b"EVAL", b"while true do end", b"0"])
    check_state(client, lambda: author.raw(script), "", lambda: other.ask("SCRIPT KILL"))


def test_blocked_client_takes_effect_at_once(client: Client) -> None:
    check_state(
        client, lambda: client.ask("BLPOP list 0"), "", lambda: client.node.client().ask("LPUSH list x")
    )


def test_state_from_a_transaction_takes_effect_after_its_entry(client: Client) -> None:
    """Until the entry is applied, the client's state is the old one, but the next requests must wait."""
    client.send("MULTI", "SET a 2", "CLIENT REPLY OFF", "EXEC").send("SET a 3").send("GET a")
    client.node.cluster.settle()
    assert client.take() == [b"OK", b"QUEUED", b"QUEUED"]
    assert not takes_shortcut(client)
    assert client.ask("CLIENT REPLY ON", "GET a") == [b"OK", b"3"]
