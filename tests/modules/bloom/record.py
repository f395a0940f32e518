"""Records the answers of RedisBloom for `test_recorded_answers`: `python -m tests.modules.bloom.record PORT`.

The port must belong to a Redis 8 with that module on this machine. Its database 0 is emptied.

A line of the file is [protocol, request, reply]. The reply is as it came over the connection, and all
strings are bytes in Latin-1.
"""

import gzip
import json
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random

import hiredis

from ironkv.admin.client.connection import encode
from ironkv.modules.bloom.state.layout import Layout
from ironkv.state.commands.table import Args

RECORDED = Path(__file__).with_name("recorded_answers.jsonl.gz")

CHOSEN = """
BF.ADD k; BF.ADD k a b; BF.MADD k; BF.EXISTS k; BF.MEXISTS k; BF.CARD k a; BF.INFO; BF.INFO k a b; BF.DEBUG k
BF.RESERVE k 0.1; BF.RESERVE k 0.1 1 a b c d; BF.SCANDUMP k; BF.LOADCHUNK k 1; BF.INSERT k ITEMS
BF.INSERT k NOCREATE ITEMS; BF.INSERT k CAPACITY 5; BF.INSERT k NONSCALING ERROR; BF.RESERVE k 5e-324 1
BF.RESERVE k 0.1 1073741825; BF.ADD k a; TYPE k; OBJECT ENCODING k; BF.RESERVE k 0.1 1
EVAL return(redis.call('BF.MADD',KEYS[1],'a','b')) 1 k; EVAL return(redis.call('BF.INFO',KEYS[1])) 1 k
EVAL redis.setresp(3)return(redis.call('BF.MEXISTS',KEYS[1],'a','c')) 1 k
BF.INSERT full CAPACITY 1 NONSCALING ITEMS a b c; EVAL return(redis.pcall('BF.ADD',KEYS[1],'b')) 1 full
SET k text; BF.ADD k a; BF.MADD k a; BF.INSERT k ITEMS a; BF.RESERVE k 0.1 1; BF.EXISTS k a; BF.MEXISTS k a b
BF.CARD k; BF.INFO k; BF.DEBUG k; BF.SCANDUMP k 0; BF.LOADCHUNK k 1 a; DEL k full
"""
RATES = "0.01 0.1 .25 0.3 0.999 1e-3 0.00037 1e-9 1e-40 0x1p-7 0 1 -1 nan inf x"
CAPACITIES = "1 2 3 5 10 17 100 2000 0 -1 1.5 x"
EXPANSIONS = "0 1 1 2 3 4 -1 32769 x"


def _drawn(chance: Random) -> Args:
    """Return a request for the key `k`, which is mostly valid."""

    def one_of(words: str) -> str:
        return chance.choice(words.split())

    def options(*choices: str) -> list[bytes]:
        return " ".join(chance.choices(choices, k=chance.randrange(4))).encode().split()

    items = [b"%d" % chance.randrange(300) * chance.randrange(9) for _ in range(chance.randint(1, 30))]
    rate = one_of(RATES)
    capacity = one_of(CAPACITIES)
    expansion = f"{one_of('EXPANSION expansion')} {one_of(EXPANSIONS)}"
    of_reserve = options(expansion, expansion, "NONSCALING", "EXPANSION", "other")
    of_insert = options(
        f"ERROR {rate}", f"cap {capacity}", f"CAPACITY {capacity}", expansion, "NOCREATE", "nonscaling", "x"
    )
    iterator = one_of("0 1 1 2 9 10 17 25 145 -1 99999 x").encode()
    requests = [
        [b"BF.RESERVE", b"k", rate.encode(), capacity.encode(), *of_reserve],
        [b"BF.INSERT", b"k", *of_insert, b"ITEMS", *items],
        [b"BF.ADD", b"k", items[0]],
        [b"BF.MADD", b"k", *items],
        [b"BF.EXISTS", b"k", items[0]],
        [b"BF.MEXISTS", b"k", *items],
        [b"BF.CARD", b"k"],
        [b"BF.INFO", b"k", *options("CAPACITY", "size", "FILTERS", "ITEMS", "EXPANSION", "x")[:1]],
        [b"BF.SCANDUMP", b"k", iterator],
        [b"BF.LOADCHUNK", b"k", iterator, chance.randbytes(chance.choice((0, 1, 8, 9)))],
    ]
    return chance.choices(requests, (5, 5, 1, 2, 1, 2, 1, 2, 1, 1))[0]


def _requests(chance: Random) -> Iterator[Args]:
    for line in CHOSEN.strip().replace("\n", ";").split(";"):
        yield line.encode().split()
    for _ in range(60):
        yield from (_drawn(chance) for _ in range(10))
        yield from ([b"BF.DEBUG", b"k"], [b"DUMP", b"k"], [b"DEL", b"k"])
    # A filter that has scaled seven times, with its false positives.
    yield [b"BF.INSERT", b"k", b"ERROR", b"0.05", b"CAPACITY", b"10", b"ITEMS", *_numbers(0, 2_000)]
    yield from ([b"BF.MEXISTS", b"k", *_numbers(2_000, 4_000)], [b"DUMP", b"k"], [b"DEL", b"k"])
    yield [b"BF.LOADCHUNK", b"k", b"1", Layout.new(9_000, 0.01, 2, scales=True).header()]
    yield from ([b"BF.MADD", b"k", b"a", b"\xff" * 999], [b"DUMP", b"k"], [b"DEL", b"k"])


def _numbers(start: int, end: int) -> list[bytes]:
    return [b"%d" % number for number in range(start, end)]


def _exchanges(port: int, protocol: int) -> Iterator[tuple[Args, bytes]]:
    """Yield requests with their replies."""
    with socket.create_connection(("127.0.0.1", port), timeout=10) as connection:

        def ask(*args: bytes) -> bytes:
            connection.sendall(encode([*args]) + encode([b"ECHO", b"end of reply"]))
            received = b""
            while not received.endswith(b"end of reply\r\n"):
                received += connection.recv(1 << 16)
            return received.removesuffix(b"$12\r\nend of reply\r\n")

        def dump(*, compression: bytes) -> bytes:
            ask(b"CONFIG", b"SET", b"rdbcompression", compression)
            return ask(b"DUMP", b"k")

        ask(b"HELLO", b"%d" % protocol)
        ask(b"FLUSHDB")
        for args in _requests(Random(protocol)):
            if args[0] != b"DUMP":
                yield args, ask(*args)
            elif ask(b"EXISTS", b"k") == b":1\r\n":
                # IronKV does not compress, but must read what Redis has compressed.
                yield args, dump(compression=b"no")
                reader = hiredis.Reader()
                reader.feed(dump(compression=b"yes"))
                restore = [b"RESTORE", b"k", b"0", reader.gets(), b"REPLACE"]
                yield restore, ask(*restore)
                yield args, dump(compression=b"no")


def main(port: int) -> None:
    lines = [
        json.dumps([protocol, [word.decode("latin-1") for word in args], reply.decode("latin-1")])
        for protocol in (2, 3)
        for args, reply in _exchanges(port, protocol)
    ]
    RECORDED.write_bytes(gzip.compress("\n".join(lines).encode(), mtime=0))


if __name__ == "__main__":
    main(int(sys.argv[1]))
