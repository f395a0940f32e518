"""Client-side caching compared with a real redis-server: what every client receives after each command."""

import random
import re
from collections.abc import Iterator
from typing import Any

import pytest

from tests.state.commands.oracle import Oracle
from tests.support.pubsub_beside_redis import CLIENTS, Ours, Theirs, _replies
from tests.support.virtual_cluster import Cluster, Maker

STEPS = 200


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster(size=1).boot()
    cluster.elect()
    return cluster


class Both:
    """The same clients of both servers."""

    def __init__(self, cluster: Cluster, oracle: Oracle) -> None:
        self.sides: tuple[Any, ...] = Ours(cluster), Theirs(oracle)
        self.done: list[str] = []
        self._ids = [
            [int(side.step(who, [b"CLIENT", b"ID"])[who][1:]) for who in range(CLIENTS)]
            for side in self.sides
        ]

    def step(self, who: int, line: str) -> list[bytes]:
        """Send a command, and compare what each client receives. `#2` stands for the ID of client 2."""
        self.done.append(f"{who}: {line}")
        found = []
        for side, ids in zip(self.sides, self._ids, strict=True):
            words = line.split(" ")
            text = [str(ids[int(word[1:])]) if word[:1] == "#" else word for word in words]
            received = side.step(who, [word.encode() for word in text])
            found.append([_without_ids(data, ids, words[-1] == "GETREDIR") for data in received])
        if not line.startswith("HELLO"):
            for at, (mine, theirs) in enumerate(zip(*found, strict=True)):
                context = f"client {at}, after {self.done[-25:]}\n Redis  {theirs!r}\n IronKV {mine!r}"
                assert sorted(_replies(mine)) == sorted(_replies(theirs)), context
        return found[0]

    def close(self) -> None:
        self.sides[1].close()


def _without_ids(data: bytes, ids: list[int], is_id: bool) -> bytes:
    """Return the data with a client's place instead of its ID, which differs between the servers."""
    before = rb"^()" if is_id else rb"(tracking-redir-broken\r\n|redirect\r\n)"
    for place, number in enumerate(ids):
        data = re.sub(before + b":%d\r\n" % number, rb"\1:90%d\r\n" % place, data)
    return data


@pytest.fixture
def both(cluster: Cluster, oracle: Oracle) -> Iterator[Both]:
    both = Both(cluster, oracle)
    yield both
    both.close()


SCENARIOS = {
    "options": """
        0 CLIENT TRACKING
        0 CLIENT TRACKING x
        0 CLIENT TRACKING ON x
        0 CLIENT TRACKING ON REDIRECT
        0 CLIENT TRACKING ON REDIRECT x
        0 CLIENT TRACKING ON REDIRECT 999999
        0 CLIENT TRACKING ON REDIRECT #1 REDIRECT #2
        0 CLIENT TRACKING OFF REDIRECT 999999
        0 CLIENT TRACKING ON PREFIX a
        0 CLIENT TRACKING ON PREFIX
        0 CLIENT TRACKING ON BCAST OPTIN
        0 CLIENT TRACKING ON BCAST OPTOUT
        0 CLIENT TRACKING ON OPTIN OPTOUT
        0 CLIENT TRACKING ON BCAST PREFIX ab PREFIX a
        0 CLIENT TRACKING ON BCAST PREFIX a PREFIX a
        0 CLIENT TRACKING ON BCAST PREFIX b PREFIX a NOLOOP
        0 CLIENT TRACKINGINFO
        0 CLIENT TRACKING ON BCAST PREFIX abc
        0 CLIENT TRACKING ON BCAST PREFIX c
        0 CLIENT TRACKINGINFO
        0 CLIENT TRACKING ON
        0 CLIENT TRACKING ON OPTIN
        0 CLIENT CACHING YES
        0 CLIENT TRACKING OFF
        0 CLIENT TRACKINGINFO
        0 CLIENT GETREDIR
        0 CLIENT CACHING YES
        0 CLIENT TRACKING ON OPTIN
        0 CLIENT TRACKING ON OPTOUT
        0 CLIENT CACHING NO
        0 CLIENT CACHING x
        0 CLIENT CACHING yes
        0 CLIENT TRACKINGINFO
        0 CLIENT TRACKING ON REDIRECT #1
        0 CLIENT TRACKINGINFO
        0 CLIENT GETREDIR
        0 CLIENT TRACKING OFF
        0 CLIENT TRACKING ON OPTOUT
        0 CLIENT TRACKING ON OPTIN
        0 CLIENT CACHING YES
        0 CLIENT CACHING NO
        0 CLIENT TRACKINGINFO
        0 RESET
        0 CLIENT GETREDIR
        1 CLIENT TRACKING ON
        1 CLIENT CACHING YES
        1 CLIENT CACHING NO
        1 CLIENT CACHING x""",
    "replies that are not reads": """
        0 HELLO 3
        0 CLIENT TRACKING ON
        0 SET a 1
        0 SET a 2 GET
        0 GETSET a 3
        0 GETEX a
        0 GETDEL a
        1 SET a 1
        0 EXISTS a
        1 APPEND a 1
        0 TTL a
        1 EXPIRE a 100
        0 TYPE a
        1 PERSIST a
        1 RENAME a b
        0 MGET a b
        1 COPY b a
        0 GET a
        1 GET a
        1 INCRBY a 1
        0 LPUSH a 1
        1 SET a 5
        0 SORT_RO nokey
        1 RPUSH nokey 1""",
    "RESP2 needs another client": """
        0 CLIENT TRACKING ON
        0 GET a
        1 SET a 1
        2 SUBSCRIBE __redis__:invalidate
        0 CLIENT TRACKING ON REDIRECT #2
        0 GET a
        1 SET a 1
        0 GET a
        0 SET a 2
        0 GET a
        1 FLUSHALL
        0 GET a
        2 UNSUBSCRIBE
        1 SET a 1
        2 HELLO 3
        0 GET a
        1 SET a 1
        0 GET a
        2 QUIT
        1 SET a 1
        0 CLIENT TRACKINGINFO
        0 HELLO 3
        0 GET a
        1 SET a 1""",
    "transactions and scripts": """
        0 HELLO 3
        0 CLIENT TRACKING ON
        0 MULTI
        0 GET a
        0 SET b 1
        0 GET b
        0 EXEC
        1 MSET a 1 b 2
        0 MULTI
        0 GET a
        0 SET a 3
        0 EXEC
        1 SET a 1
        0 EVAL return(redis.call('get',KEYS[1])) 1 a
        1 SET a 1
        0 EVAL return(redis.call('set',KEYS[1],'1')) 1 a
        1 SET a 1
        1 RPUSH list 1
        0 EVAL return(redis.call('get',KEYS[1])) 1 list
        1 DEL list""",
    "OPTIN": """
        0 HELLO 3
        0 CLIENT TRACKING ON OPTIN
        0 GET a
        1 SET a 1
        0 CLIENT CACHING YES
        0 CLIENT GETNAME
        0 GET a
        0 GET b
        1 MSET a 1 b 1
        0 CLIENT CACHING YES
        0 PING
        0 GET a
        1 SET a 1
        0 CLIENT CACHING YES
        0 MULTI
        0 GET a
        0 GET b
        0 EXEC
        0 GET c
        1 MSET a 1 b 1 c 1""",
    "OPTOUT": """
        0 HELLO 3
        0 CLIENT TRACKING ON OPTOUT
        0 CLIENT CACHING NO
        0 GET a
        0 GET b
        1 MSET a 1 b 1
        0 CLIENT CACHING NO
        0 SET x 1
        0 GET a
        1 SET a 1""",
    "NOLOOP": """
        0 HELLO 3
        0 CLIENT TRACKING ON NOLOOP
        2 HELLO 3
        2 CLIENT TRACKING ON BCAST NOLOOP
        0 GET a
        0 SET a 1
        0 GET b
        2 SET b 1
        2 FLUSHALL""",
    "BCAST": """
        0 HELLO 3
        0 CLIENT TRACKING ON BCAST PREFIX a PREFIX b
        2 HELLO 3
        2 CLIENT TRACKING ON BCAST
        1 MSET b1 1 a2 1 a1 1 c 1
        0 SET a1 1
        0 DEL nokey
        0 DEL a1 a2
        1 FLUSHDB
        0 CLIENT TRACKING OFF
        1 SET a1 1""",
}


@pytest.mark.parametrize("name", SCENARIOS)
def test_scenarios(both: Both, name: str) -> None:
    for line in SCENARIOS[name].strip().splitlines():
        who, _, command = line.strip().partition(" ")
        both.step(int(who), command)


def test_client_list_shows_the_tracking(both: Both) -> None:
    def shown(who: int) -> list[str]:
        infos = [side.step(who, [b"CLIENT", b"INFO"])[who].decode() for side in both.sides]
        words = [re.sub("U| redir=[1-9]+", "", info).replace("flags= ", "flags=N ").split() for info in infos]
        return [" ".join(word for word in each if word[:5] in ("flags", "redir")) for each in words]

    both.step(0, "CLIENT TRACKING ON REDIRECT #1")
    both.step(2, "CLIENT TRACKING ON BCAST")
    assert shown(1) == ["flags=N redir=-1"] * 2
    assert shown(2) == ["flags=tB redir=0"] * 2
    assert shown(0) == ["flags=t"] * 2
    both.step(1, "QUIT")
    both.step(0, "GET a")
    both.step(2, "SET a 1")
    assert shown(0) == ["flags=tR"] * 2


def _command(chance: random.Random) -> str:
    keys = [f"k{chance.randrange(4)}" for _ in range(chance.randint(1, 3))]
    return chance.choice(
        [
            "GET {}", "GET {}", "GET {}", "MGET {} {}", "STRLEN {}", "EXISTS {} {}", "HGET {} f",
            "SET {} 1", "SET {} 2", "SET {} 1 NX", "MSET {} 1 {} 2", "DEL {}", "DEL {} {}", "INCR {}",
            "LRANGE {} 0 -1", "APPEND {} 1", "LPUSH {} 1", "LPOP {}", "HSET {} f 1", "EXPIRE {} 1000",
            "RENAME {} {}", "SETRANGE {} 0 x", "FLUSHALL", "MULTI", "EXEC", "EXEC", "PING",
            "EVAL return(redis.call('get',KEYS[1])) 1 {}",
        ]
    ).format(*keys, *keys, *keys)  # fmt: skip


@pytest.mark.sweep
@pytest.mark.parametrize("seed", range(8))
def test_random_commands(both: Both, seed: int) -> None:
    chance = random.Random(seed)
    modes = ["", "OPTIN", "OPTOUT", "BCAST", "BCAST PREFIX k1 PREFIX k2"]
    for who in range(CLIENTS - 1):
        both.step(who, "HELLO 3")
        both.step(who, f"CLIENT TRACKING ON {chance.choice(modes)}".strip())
    queueing: set[int] = set()
    for _ in range(STEPS):
        who = chance.randrange(CLIENTS)
        if chance.random() < 0.1:
            both.step(who, chance.choice(["CLIENT CACHING YES", "CLIENT CACHING NO"]))
        line = _command(chance)
        if line == "MULTI":
            queueing.add(who)
        elif line == "EXEC":
            queueing.discard(who)
        elif who in queueing and line.startswith(("FLUSHALL", "EVAL")):
            continue  # Redis also reports earlier changes, IronKV all keys that were read beside a script
        both.step(who, line)
