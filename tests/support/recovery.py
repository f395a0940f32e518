"""Random commands of every type, for tests that compare a node before and after its recovery."""

import random

from tests.support.virtual_cluster import Client

TAIL = {"trailing_log_entries": 5, "trailing_log_bytes": 0}


def command(chance: random.Random) -> str:
    key, other = (f"k{chance.randrange(40)}" for _ in range(2))
    return chance.choice(
        [
            f"SET {key} {chance.randrange(1000)}",
            f"SET {key} {'x' * chance.randrange(3000)} PX {chance.randrange(1, 4000)}",
            f"APPEND {key} yy",
            f"DEL {key} {other}",
            f"RENAME {key} {other}",
            f"HSET h{key} f{chance.randrange(9)} v",
            f"LPUSH l{key} a b c",
            f"RPOP l{key} 2",
            f"ZADD z{key} {chance.randrange(100)} m{chance.randrange(50)}",
            f"SADD s{key} {' '.join(str(chance.randrange(600)) for _ in range(20))}",
            f"SPOP s{key} 3",
            f"XADD x{key} * f v",
            f"XGROUP CREATE x{key} g 0 MKSTREAM",
            "EVAL redis.call('INCR',KEYS[1]) 1 counter",
            "SWAPDB 0 1",
            "FLUSHDB" if chance.random() < 0.1 else "SELECT 1",
            "SELECT 0",
        ]
    )


def talk(client: Client, chance: random.Random) -> None:
    client.send(*(command(chance) for _ in range(chance.randrange(1, 12))))
