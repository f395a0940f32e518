"""Two versions apply one random log, and must give the same replies and reach the same states.

During a rolling upgrade, nodes of different versions do not compare their digests. So nothing would notice if
the versions differed in state that no command shows, such as the order in which expired keys are purged.
Each replica packs its values and reloads its state at moments of its own, as real nodes do.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any, Final

import pytest

from ironkv.state.commands.scripting.effects import EFFECTS, FEATURE_LEVEL, SESSION_OPEN
from ironkv.state.machine import entry_codec
from tests.profiles import scaled
from tests.replicas.process import ReplicaProcess
from tests.upgrade import PREVIOUS_COMMIT, PREVIOUS_LEVEL, environment_of

pytestmark = pytest.mark.system

SESSION: Final = b"0" * 32
TEMPLATES: Final = """
    SET {string} {value} | SET {string} {value} PX {ttl} | SET {string} {number} KEEPTTL | INCR {string}
    APPEND {string} {value} | SETRANGE {string} {number} {value}
    SETBIT {string} {number} 1 | GETDEL {string}
    HSET {hash} {member} {value} {member} {value} | HINCRBY {hash} {member} 1 | HDEL {hash} {member} {member}
    HPEXPIRE {hash} {ttl} FIELDS 1 {member} | HPERSIST {hash} FIELDS 1 {member}
    RPUSH {list} {value} {member} {value} | LPUSH {list} {member} | LPOP {list} | LREM {list} 0 {member}
    LMOVE {list} {list} LEFT RIGHT | LINSERT {list} BEFORE {member} {value} | LTRIM {list} 0 {number}
    SADD {set} {member} {member} {number} | SADD {set} {number} | SREM {set} {member} | SPOP {set}
    SMOVE {set} {set} {member} | SUNIONSTORE {set} {set} {set}
    ZADD {zset} {number} {member} {number} {member} | ZINCRBY {zset} 0.1 {member} | ZPOPMIN {zset}
    ZREM {zset} {member} | ZUNIONSTORE {zset} 2 {zset} {zset}
    XADD {stream} * {member} {value} | XADD {stream} MAXLEN ~ {number} * a b
    XGROUP CREATE {stream} group 0 MKSTREAM | XREADGROUP GROUP group {member} COUNT 2 STREAMS {stream} >
    XAUTOCLAIM {stream} group {member} 0 0 COUNT 2 | XGROUP DELCONSUMER {stream} group {member}
    PFADD {sketch} {member} {number} | BF.ADD {filter} {member}
    JSON.SET {document} $ [{number}] NX | JSON.ARRAPPEND {document} $ {number} | JSON.ARRPOP {document} $
    PEXPIRE {any} {ttl} | PERSIST {any} | DEL {any} | COPY {any} {any} REPLACE | RENAME {any} {any}
"""
COMMANDS: Final = [each.split() for line in TEMPLATES.strip().splitlines() for each in line.split("|")]
KINDS: Final = ("string", "hash", "list", "set", "zset", "stream", "sketch", "filter", "document")


class RandomLog:
    """Entries with commands of all value types, transactions, receipts, and bursts of keys that expire."""

    def __init__(self, seed: int) -> None:
        self._chance = Random(seed)
        self._stamp_ms = 1_700_000_000_000
        self._groups = 0

    def first_entry(self) -> bytes:
        effects = [[FEATURE_LEVEL, PREVIOUS_LEVEL], [SESSION_OPEN, SESSION, 1_000]]
        return entry_codec.encode(self._stamp_ms, [[EFFECTS, effects]])

    def next_entry(self) -> bytes:
        chance = self._chance
        self._stamp_ms += chance.choice((0, 1, 20, 200, 2_000))
        items: list[Any] = [self._item() for _ in range(chance.randrange(1, 150))]
        receipts = [self._receipt(len(items)) for _ in range(chance.randrange(4))]
        if chance.random() < 0.01:  # more keys than one entry purges
            items += ([b"SET", b"burst:%d" % each, b"v", b"PX", b"100"] for each in range(2_500))
        return entry_codec.encode(self._stamp_ms, [chance.randrange(2), *items], receipts)

    def _item(self) -> list[Any]:
        if self._chance.random() < 0.05:
            return [b"EXEC", 0, [self._command() for _ in range(3)]]
        return self._command()

    def _command(self) -> list[bytes]:
        return [word.format_map(self).encode() for word in self._chance.choice(COMMANDS)]  # type: ignore[arg-type]

    def __getitem__(self, name: str) -> object:
        """Return a random word for a placeholder of `TEMPLATES`."""
        chance = self._chance
        match name:
            case "value":
                return "v" * chance.choice((1, 8, 60, 70, 300))
            case "member":
                return f"m{chance.randrange(chance.choice((5, 600)))}"
            case "number":
                return chance.randrange(600)
            case "ttl":
                return chance.choice((1, 500, 60_000, 3_600_000))
            case "any":
                return f"{chance.choice(KINDS)}:{chance.randrange(200)}"
            case _:  # a few keys of each type grow large, and many stay small
                return f"{name}:{chance.choice((0, 1, chance.randrange(200)))}"

    def _receipt(self, results: int) -> list[Any]:
        chance = self._chance
        self._groups += 1
        forms = [chance.choice((chance.randrange(results), b":1\r\n", None)) for _ in range(2)]
        user = chance.choice((b"default", b"default", b"app"))
        return [SESSION, chance.randrange(8), self._groups, user, 2, chance.choice((0, 0, 1)), forms]


@pytest.fixture
def replicas(tmp_path: Path) -> Iterator[list[ReplicaProcess]]:
    earlier = environment_of(PREVIOUS_COMMIT, tmp_path)["PYTHONPATH"]
    with (
        contextlib.closing(ReplicaProcess({})) as present,
        contextlib.closing(ReplicaProcess({}, package=Path(earlier))) as previous,
    ):
        assert previous.ask("package").startswith(earlier)
        yield [present, previous]


def test_both_versions_reach_the_same_states(replicas: list[ReplicaProcess]) -> None:
    log = RandomLog(seed=1)
    chance = Random(2)
    burst_at = 0
    for replica in replicas:
        replica.ask("run", log.first_entry())
    for number in range(scaled(2_000, in_ci=400)):
        entry = log.next_entry()
        if b"burst:" in entry:  # the next entries purge these keys piece by piece
            burst_at = number + 1
        for replica in replicas:
            replica.send("run", entry)
        present, previous = (replica.receive() for replica in replicas)
        assert present == previous, f"the replies to entry {number} differ"
        if number % 25 == 0 or 0 <= number - burst_at <= 2:
            assert replicas[0].ask("digest") == replicas[1].ask("digest"), f"the states differ at {number}"
        for replica in replicas:
            if chance.random() < 0.1:
                replica.ask("pack")
            if chance.random() < 0.005:  # a restart, or a snapshot from a leader of the other version
                replica.ask("load", chance.choice(replicas).ask("image"))
