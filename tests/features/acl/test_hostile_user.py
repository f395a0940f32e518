"""A hostile party: the least privileged users send every command, and gain, log and harm nothing.

The requests are generated from the command table, the documented arguments and the names of effects, so new
commands are covered. The attacker is even told the id of a session, which is a secret in real life.
"""

from collections.abc import Iterator
from hashlib import sha1
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.state.commands.acl.permissions import FOR_EVERY_USER
from ironkv.state.commands.command_info import documentation
from ironkv.state.commands.scripting import effects
from ironkv.state.commands.table import Args, Command, every
from ironkv.state.machine import entry_codec
from tests.support.virtual_cluster import Client, Cluster, Maker
from tests.support.virtual_proxy import Application, VirtualProxy

DOCS = documentation()
SECRET = "top-secret"
SCRIPT = b"return redis.call(unpack(ARGV))"
RIGHTS = {"nobody": [], "reader": ["get", "multi", "exec", "watch", "evalsha"]}
"""Commands that each hostile user may use, on the key `public`. The party `stranger` does not log in."""
EXTREMES = (b"", b"-1", b"9223372036854775807", b"x" * 1_000)


class Victims:
    """A cluster with a kept reply, a blocked run of the same session, and blocked clients of the senders."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.leader = cluster.elect("node1")
        admin = self.leader.client()
        for user, allowed in RIGHTS.items():
            admin.ask(f"ACL SETUSER {user} on >pw %R~public " + " ".join(f"+{name}" for name in allowed))
        admin.call(b"SCRIPT", b"LOAD", SCRIPT)
        admin.ask(f"SET private {SECRET}", "ACL SETUSER app on >app ~* +@all", "CONFIG SET requirepass admin")
        self.proxy = VirtualProxy(cluster)
        self.blocked = [self.proxy.client(), cluster.nodes["node2"].client(), self.leader.client()]
        for client in self.blocked:
            assert client.ask("AUTH app app") == [b"OK"]
        self.session = self.blocked[2].ask("IRONKV SESSION-OPEN")[0].decode()
        self.blocked[2].ask(self.head(1), "GETEX private", self.head(0))
        for client in self.blocked:
            assert client.ask("BLPOP jobs 0") == []
        cluster.advance(300)
        self.term = self.leader.core.term
        self.index = self.leader.core.last_index
        self.settings = [repr(node.settings) for node in cluster.nodes.values()]

    def head(self, slot: int, run: int = 5, count: int = 1) -> str:
        return f"IRONKV SESSION-RUN {self.session} {self.leader.core.term} {slot} {run} {count}"

    def connect(self, way: str) -> Client | Application:
        return self.proxy.client() if way == "proxy" else self.cluster.nodes[way].client()

    def logged(self) -> Iterator[Any]:
        """Yield the items and receipts that the log has gained."""
        for entry in self.leader.core.log.slice(self.index + 1, self.leader.core.last_index, 1 << 30):
            _, items, receipts = entry_codec.decode_all(entry.data)
            yield from (*items, *receipts)

    def check(self, user: str) -> None:
        cluster = self.cluster.advance(300)
        for item in self.logged():  # every user may open sessions, up to a fair share
            assert item[0] == effects.EFFECTS
            assert [(name, opener) for name, _, _, opener in item[1]] == [
                (effects.SESSION_OPEN, user.encode())
            ]
        assert (cluster.leader(), self.leader.core.term) == (self.leader, self.term)
        assert [repr(node.settings) for node in cluster.nodes.values()] == self.settings
        assert [client.take() for client in self.blocked] == [[]] * 3
        replies = self.leader.client().ask(
            "AUTH app app",
            f"IRONKV SESSION-RESUME {self.session} 1 5",
            self.head(1, run=6),
            "RPUSH jobs a a a",
        )
        assert replies == [b"OK", [b"$%d\r\n%b\r\n" % (len(SECRET), SECRET.encode())], b"OK", 3]
        assert [client.take() for client in self.blocked] == [[[b"jobs", b"a"]]] * 3


def words_of(arguments: list[dict[str, Any]], known: dict[str, bytes]) -> Iterator[bytes]:
    """Yield valid words for documented arguments. `known` has the values of some, by name."""
    for argument in arguments:
        if "token" in argument:
            yield argument["token"].encode()
        if argument["type"] == "block":
            yield from words_of(argument["arguments"], known)
        elif argument["type"] == "oneof":
            yield from words_of(argument["arguments"][:1], known)
        elif argument["type"] != "pure-token":
            yield known.get(argument["name"], b"private" if argument["type"] == "key" else b"3")


def requests_of(command: Command, victims: Victims) -> Iterator[Args]:
    """Yield a command with valid arguments, aimed at the victims, and then with invalid ones."""
    name = command.name.encode().split(b"|")
    documented = DOCS.get(command.name, {}).get("arguments", [])
    known = {"session": victims.session.encode(), "term": b"%d" % victims.term, "username": b"app"}
    aims = [(b"0", b"5"), (b"0", b"9"), (b"1", b"5"), (b"1", b"9")]
    valid = [[*words_of(documented, known | {"slot": slot, "run": run})] for slot, run in aims]
    yield from ([*name, *words] for words in dict.fromkeys(map(tuple, valid)))
    if is_open_to_all(command):
        words = valid[-1]
        yield from (name + words[:count] for count in range(len(words)))
        yield name + words * 2
        for at in range(len(words)):
            yield from (name + words[:at] + [extreme] + words[at + 1 :] for extreme in EXTREMES)


def is_open_to_all(command: Command) -> bool:
    return "no_auth" in command.flags or FOR_EVERY_USER in command.own_traits


def in_transaction(request: Args) -> list[Args]:
    return [[b"MULTI"], request, [b"EXEC"]]


def in_script(request: Args) -> list[Args]:
    return [[b"EVALSHA", sha1(SCRIPT).hexdigest().encode(), b"0", *request]]


def attack(victims: Victims, way: str, user: str, requests: list[Args]) -> list[Any]:
    """Send requests on a new connection, and return their replies."""
    client = victims.connect(way)
    if user in RIGHTS:
        client.ask(f"AUTH {user} pw")
    client.raw(b"".join(map(encode, requests)))
    victims.cluster.settle()
    replies = client.take()
    for forbidden in SECRET, "internal error":
        assert forbidden not in repr(replies), requests[:3]
    return replies


@pytest.fixture
def victims(make_cluster: Maker) -> Victims:
    return Victims(make_cluster(on_follower_write="forward").boot())


WAYS = pytest.mark.parametrize("way", ["node1", "node2", "proxy"], ids=["leader", "follower", "proxy"])
USERS = pytest.mark.parametrize("user", ["stranger", *RIGHTS])


@pytest.mark.extended
@WAYS
@USERS
def test_commands_that_need_a_permission_are_refused(victims: Victims, way: str, user: str) -> None:
    allowed = RIGHTS.get(user, [])
    forbidden = [each for each in every() if not is_open_to_all(each) and each.lower_name not in allowed]
    requests = [request for command in forbidden for request in requests_of(command, victims)]
    requests += [
        [name, victims.session.encode(), b"private"] for name in (effects.EFFECTS, *effects.HANDLERS)
    ]
    if user == "stranger":  # a longer request would end the connection
        requests = [request[:10] for request in requests]
    if user == "reader":
        requests += [each for request in requests for each in in_script(request)]
        requests += [[b"MULTI"], *requests, [b"EXEC"]]
    replies = attack(victims, way, user, requests)
    served = [request for request, reply in zip(requests, replies, strict=True) if str(reply)[0] != "-"]
    assert served == [[b"MULTI"]] * (user == "reader")
    victims.check(user)


@pytest.mark.extended
@pytest.mark.sweep
@WAYS
@USERS
def test_commands_that_need_no_permission_do_no_harm(victims: Victims, way: str, user: str) -> None:
    """Each is followed by what a run might make loggable: a read, a write, and an empty transaction."""
    behind = [[b"GET", b"public"], [b"SET", b"public", b"x"], [b"MULTI"], [b"EXEC"], [b"GET", b"private"]]
    for command in filter(is_open_to_all, every()):
        for request in requests_of(command, victims):
            attack(victims, way, user, [request, *behind[2:], *behind])
            if user == "reader":
                attack(victims, way, user, [*in_script(request), *in_transaction(request), *behind])
    victims.check(user)
