"""The table of attacks: the requests with which reviews have stopped or misled a cluster, or have tried to.

To add one, write a function with `@attack` and one sentence. It uses only the keys and indexes that `key`
names, the databases in `DATABASES`, and `FEED`. The hostile client removes all of these afterwards.

The table lacks what docs/reference/guarantees.md and known-faults.md name as exposed: a costly document under
many indexes, an index beyond `maxmemory`, messages for many patterns, trims of millions of elements, and
costly reads in a long script. It also lacks what a restricted user cannot do, such as a SORT with patterns,
setting a rate limit, or copying a disk.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterable
from itertools import count, islice, product
from typing import Final, NamedTuple

from ironkv.admin.client.connection import Argument, ErrorReply
from ironkv.state.rdb import payload
from ironkv.state.rdb.formats import listpack, numbers
from ironkv.state.rdb.formats.writer import length, string
from ironkv.state.slots import slot_of
from ironkv.state.types.stream_blocks import Block, Entries, id_of
from ironkv.state.types.streams import Stream
from tests.long_run.attacker import DATABASES, FEED, PREFIX, Attacker, Request
from tests.modules.bloom.test_filters import HOSTILE as HOSTILE_LAYOUTS
from tests.modules.json.test_in_a_cluster import DEEP, HOSTILE_PATHS
from tests.server.test_hostile_clients import INCOMPLETE_REQUESTS
from tests.sim.checks import must
from tests.state.lua.hostile import SCRIPTS

MB: Final = 1_000_000

Send = Callable[[Attacker], None]


class Attack(NamedTuple):
    name: str
    send: Send
    works_with_shards: bool


ATTACKS: Final[dict[str, Attack]] = {}


def attack(send: Send) -> None:
    """Add an attack to the table."""
    ATTACKS[send.__name__] = Attack(send.__name__, send, works_with_shards=True)


def attack_without_shards(send: Send) -> None:
    """Add an attack that needs an index or another database."""
    ATTACKS[send.__name__] = Attack(send.__name__, send, works_with_shards=False)


def key(name: object = "") -> str:
    """Return the name of a key or an index, or without `name` their prefix. All keys have the same slot."""
    return f"{PREFIX}{{h}}{name}"


KEY: Final = key("a")
OTHER: Final = key("b")
INDEX: Final = key("index")


def keys(number: int) -> list[str]:
    return [*map(key, range(number))]


def keys_in(slots: range, number: int) -> list[str]:
    """Return keys that are spread over these slots."""
    names = (f"{PREFIX}{each}" for each in count())
    return [*islice((name for name in names if slot_of(name.encode()) in slots), number)]


def flat(groups: Iterable[Iterable[Argument]]) -> list[Argument]:
    return [word for group in groups for word in group]


def transaction(*requests: Request) -> list[Request]:
    return [["MULTI"], *requests, ["EXEC"]]


def in_steps(head: list[Argument], size: int, words_of: Callable[[int], list[Argument]]) -> Iterable[Request]:
    """Yield requests that each add 10,000 elements. The words are made only when a request is sent."""

    def request(start: int) -> Request:
        yield from head
        for number in range(start, min(start + 10_000, size)):
            yield from words_of(number)

    return map(request, range(0, size, 10_000))


def create_index(*definition: Argument, on: str = "HASH", name: str = INDEX) -> Request:
    return ["FT.CREATE", name, "ON", on, "PREFIX", 1, key(), *definition]


def force_snapshot(client: Attacker, wait_s: float = 8.0) -> None:
    """Let the journal grow until a snapshot is due, and give the snapshot time."""
    client.send(*[["SET", key("padding"), b"x" * MB]] * 136)
    time.sleep(wait_s)


# -- requests that are malformed, empty or huge


@attack
def odd_arguments(client: Attacker) -> None:
    """Send commands without a member, with a number of 4,900 digits, or with a repeated option."""
    script = "redis.pcall('set', KEYS[1], 1, 'EX', 1, 'EX', 2) redis.pcall('zadd', KEYS[2], 'NX', 'CH')"
    client.abandon(["ZADD", KEY, "NX", "CH"])
    client.send(
        ["INCRBY", KEY, "9" * 4_900],
        ["XADD", KEY, "9" * 4_900, "f", "v"],
        ["EVAL", script, 2, KEY, OTHER],
    )


@attack
def announced_sizes(client: Attacker) -> None:
    """Announce gigabytes and never send them, and send random bytes."""
    for raw in (*INCOMPLETE_REQUESTS, b"*1\r\n~2000000000\r\n", client.chance.randbytes(3_000)):
        client.abandon(raw=raw)
    client.abandon(["IRONKV", "RESTORE", b"~2000000000\r\n"])
    client.abandon(["IRONKV", "RESTORE", b"*9999\r\n$0\r\n\r\n" * 1_000])
    time.sleep(1)


@attack
def many_names(client: Attacker) -> None:
    """Hold tens of thousands of watched keys, patterns and tracked prefixes."""
    client.abandon(["WATCH", *keys(50_000)])
    client.abandon(["PSUBSCRIBE", *keys(10_000)])
    prefixes = flat(("PREFIX", f"{name}:") for name in keys(10_000))
    client.abandon(["HELLO", 3], ["CLIENT", "TRACKING", "ON", "BCAST", *prefixes])
    time.sleep(2)


@attack
def refused_large_requests(client: Attacker) -> None:
    """Send requests of 1 MB that fail, so that a node would grow if it kept them."""
    client.prepare(["SET", KEY, 1])
    client.send(*[["INCRBY", KEY, b"x" * MB]] * 50)


@attack
def unread_replies(client: Attacker) -> None:
    """Ask for gigabytes, also beside writes and in a transaction, and read nothing."""
    client.prepare(["SETRANGE", KEY, 1_500_000, "x"])
    client.abandon(*[["GET", KEY]] * 1_000)
    client.abandon(*transaction(*[["GETRANGE", KEY, 0, -2]] * 1_000))
    for _ in range(20):
        client.abandon(["GET", KEY], ["GET", KEY], ["INCR", OTHER])
    time.sleep(2)


@attack
def workers_that_leave(client: Attacker) -> None:
    """Close the connections of blocked workers, and push jobs afterwards."""
    for _ in range(5):
        client.abandon(["LREM", OTHER, 0, "job"], ["BLPOP", KEY, 0]).close()
    client.prepare(["RPUSH", KEY, *range(5)])


# -- collections


@attack
def hopeless_union(client: Attacker) -> None:
    """Store a union that reads 120 million members: alone, in a transaction or in a script."""
    client.prepare(*in_steps(["ZADD", KEY], 4_000, lambda number: [number, number]))
    union: list[Argument] = ["ZUNIONSTORE", OTHER, 30_000, *[KEY] * 30_000]
    script: list[Argument] = ["EVAL", "return redis.call(unpack(ARGV))", 2, KEY, OTHER, *union]
    client.send(*client.chance.choice([[union], transaction(["INCR", key()], union), [script]]))


@attack
def long_calls_into_c(client: Attacker) -> None:
    """Read one large set a thousand times in a union, which is one long call into C."""
    client.prepare(*in_steps(["SADD", KEY], 50_000, lambda number: [number]))
    client.send(["ZUNION", 1_000, *[KEY] * 1_000], ["SUNIONCARD", 1_000, *[KEY] * 1_000])


@attack
def huge_pop(client: Attacker) -> None:
    """Rename a sorted set of 1.5 million members, and pop them all at once."""
    client.send(*in_steps(["ZADD", OTHER], 1_500_000, lambda number: [number, number]))
    client.send(["SET", KEY, 1], ["RENAME", OTHER, KEY], ["ZPOPMIN", KEY, 1_500_000])


@attack
def writes_that_cycle_over_packed_values(client: Attacker) -> None:
    """Let 120,000 plain SMOVEs each unpack two sets: in a transaction, in a script or in a pipeline."""
    names = keys(1_200)
    client.prepare(*(["SADD", name, *range(10**18, 10**18 + 128)] for name in names))
    moves: list[Request] = [["SMOVE", names[at], names[at + 1], 1] for at in range(0, 1_200, 2)] * 200
    script = "for i = 0, 119999 do redis.call('smove', KEYS[2 * i % 1200 + 1], KEYS[2 * i % 1200 + 2], 1) end"
    call: Request = ["EVAL", script, len(names), *names]
    client.send(*client.chance.choice([transaction(*moves), [call], moves]))


@attack
def hdel_among_deadlines(client: Attacker) -> None:
    """Delete 50,000 fields in one transaction, the last first, within the second in which they expire."""
    fields = [f"f{number:07}" for number in range(100_000)]
    client.prepare(["HSET", KEY, "first", 1], *in_steps(["HSET", KEY], 100_000, lambda at: [fields[at], 1]))
    deleter = client.another()
    deleter.prepare(["MULTI"], *(["HDEL", KEY, field] for field in fields[:49_999:-1]))
    bucket_ms = (int(1000 * time.time()) + 5_000) // 1024 * 1024
    expire: list[Argument] = ["HPEXPIREAT", KEY, bucket_ms + 1023, "FIELDS", 10_000]
    client.prepare(*in_steps(expire, 100_000, lambda at: [fields[at]]))
    client.prepare(["HPEXPIREAT", KEY, bucket_ms, "FIELDS", 1, "first"])
    time.sleep(max(bucket_ms / 1000 + 0.05 - time.time(), 0))
    deleter.send(["EXEC"])


@attack
def deadlines_of_huge_fields(client: Attacker) -> None:
    """Set the deadline of a field thousands of times, beside four fields whose names have 15 MB."""
    for letter in "abcd":
        name = "x" * 15 * MB + letter
        client.prepare(["HSET", KEY, name, 1], ["HEXPIREAT", KEY, 4_000_000_000, "FIELDS", 1, name])
    client.prepare(["HSET", KEY, "f", 1])
    client.send(["HGETEX", KEY, "EXAT", 4_000_000_001, "FIELDS", 2_000, *["f"] * 2_000])
    script = "for i = 1, 60000 do redis.call('hexpireat', KEYS[1], '4000000001', 'FIELDS', 1, 'f') end"
    client.send(["EVAL", script, 1, KEY])


@attack
def expiring_fields_under_long_names(client: Attacker) -> None:
    """Let 50,000 fields expire at once, and others each second, in hashes with names of 6 MB under a feed."""
    client.prepare_as_operator("CHANGEFEED", "CREATE", FEED, "PREFIX", key("fed:"), "MAXLEN", 1_000)
    for number in range(6):
        client.prepare(*(["HSETEX", KEY, "EX", 5 + at, "FIELDS", 1, f"s{at}", 1] for at in range(60)))
        if not number:
            head: list[Argument] = ["HSETEX", KEY, "EX", 5, "FIELDS", 10_000]
            client.prepare(*in_steps(head, 50_000, lambda at: [at, 1]))
        client.send(["RENAME", KEY, key(f"fed:{number}") + "k" * 6 * MB])
    time.sleep(20)


@attack
def hdel_under_a_feed(client: Attacker) -> None:
    """Send 5,000 small deletes, each of which makes a change feed copy a hash of 64 kB."""
    fields = flat((f"f{number}", 1) for number in range(50))
    client.prepare(
        *(["HSET", key(f"fed:{number}"), "large", b"x" * 58_000, *fields] for number in range(100))
    )
    rule = ("PREFIX", key("fed:"), "MAXLEN", 100_000, "VALUES", 65_536)
    client.prepare_as_operator("CHANGEFEED", "CREATE", FEED, *rule)
    client.send(*(["HDEL", key(f"fed:{number // 50}"), f"f{number % 50}"] for number in range(5_000)))


# -- memory that a cheap write needs at once, or later


@attack
def growing_hash_table(client: Attacker) -> None:
    """Fill a set by plain SADDs until its table must double, which takes 168 MB at once."""
    client.send(*in_steps(["SADD", KEY], 2_810_000, lambda number: [number]))


@attack
def one_field_too_many_for_packing(client: Attacker) -> None:
    """Add a field to 20,000 packed hashes, which each grow from 1 to 17 kB, in a transaction or pipeline."""
    names = keys(20_000)
    client.prepare(["HSET", KEY, *flat((f"{number:02x}", "vv") for number in range(128))])
    client.prepare(*(["COPY", KEY, name] for name in names))
    client.send(*(["SETRANGE", name, 10 * MB, "x"] for name in keys_in(range(16_384), 15)))
    writes: list[Request] = [["HSET", name, "new", "vv"] for name in names]
    client.send(*client.chance.choice([transaction(*writes), writes]))


@attack
def pops_of_many_packed_lists(client: Attacker) -> None:
    """Pop all elements of 20,000 packed lists in one transaction. The replies take 180 MB on every node."""
    names = keys(20_000)
    client.prepare(["RPUSH", KEY, *range(10**15, 10**15 + 128)])
    client.prepare(*(["COPY", KEY, name] for name in names))
    client.send(*(["SETRANGE", name, 10 * MB, "x"] for name in keys_in(range(16_384), 20)))
    client.send(*transaction(*(["LPOP", name, 128] for name in names)))


@attack
def packing_of_large_entries(client: Attacker) -> None:
    """Add 500 entries of 500 kB to a stream, which one plain XADD then packs together."""
    client.prepare(*[["XADD", KEY, "*", "f", "v"]] * 8_500)
    client.send(*[["XADD", KEY, "*", "f", b"x" * 500_000]] * 510)


@attack_without_shards
def refill_after_a_flush(client: Attacker) -> None:
    """Fill and flush a database again and again, so that a replay of the log may hold all its contents."""
    fill = [["SETRANGE", name, 35 * MB, "x"] for name in keys_in(range(2_000), 4)]
    small = flat((f"{PREFIX}small:{number}", 1) for number in range(10_001))
    client.prepare(["SELECT", DATABASES[0]])
    for _ in range(4):
        client.send(["MSET", *small], *fill, ["FLUSHDB"])
        time.sleep(5)


@attack
def replay_of_long_deletes(client: Attacker) -> None:
    """Send 20 slow DELs of 100,000 names each, which a node that replays them must not keep."""
    for _ in range(20):
        client.send(["SET", KEY, 1], ["DEL", *[KEY] * 100_000])
    time.sleep(5)


@attack
def snapshot_of_a_full_slot(client: Attacker) -> None:
    """Cause a snapshot while one slot holds 33 million tiny elements of lists."""
    client.prepare(*in_steps(["RPUSH", KEY], 500_000, lambda number: [1]))
    client.send(*(["COPY", KEY, name] for name in keys(65)))
    force_snapshot(client)


@attack
def restored_small_numbers(client: Attacker) -> None:
    """Restore lists of ten million numbers below 100, which take 540 MB once a snapshot is loaded."""
    node = length(2) + string(listpack.write([b"77"] * 4_000))
    dumped = payload._with_footer(bytes([numbers.LIST_QUICKLIST_2]) + length(50) + 50 * node, numbers.VERSION)
    client.send(*(["RESTORE", name, 0, dumped] for name in keys_in(range(16_384), 48)))
    force_snapshot(client)


@attack
def snapshot_of_a_huge_element(client: Attacker) -> None:
    """Cause a snapshot that meets a stream entry of 55 MB while the memory is full."""
    client.send(["XADD", KEY, "*", "f", b"x" * 55 * MB])
    client.send(*(["SETRANGE", name, 10 * MB, "x"] for name in keys_in(range(16_384), 22)))
    force_snapshot(client)


# -- streams


@attack
def xdelex_on_many_groups(client: Attacker) -> None:
    """Let XDELEX DELREF look for 100,000 missing ids in each of 20,000 groups."""
    client.prepare(["XADD", KEY, "1-0", "f", "v"])
    client.prepare(*(["XGROUP", "CREATE", KEY, number, 0] for number in range(20_000)))
    client.send(["XDELEX", KEY, "DELREF", "IDS", 100_000, *(f"{number}-1" for number in range(100_000))])
    client.send(["XTRIM", KEY, "MAXLEN", 0, "DELREF"])


@attack
def colliding_ids(client: Attacker) -> None:
    """Read and acknowledge 50,000 ids for which `8 * ms + sequence` is the same."""
    ids = [f"{ms}-{8 * (50_001 - ms)}" for ms in range(1, 50_001)]
    client.prepare(*(["XADD", KEY, each, "f", "v"] for each in ids), ["XGROUP", "CREATE", KEY, "g", 0])
    client.send(["XREADGROUP", "GROUP", "g", "c", "STREAMS", KEY, ">"], ["XACK", KEY, "g", *ids])


@attack
def long_consumer_name(client: Attacker) -> None:
    """Give 4,096 pending entries, which each repeat its name, to a consumer with a name of 1 MB or 1 kB."""
    client.prepare(*[["XADD", KEY, "*", "f", "v"]] * 4_096, ["XGROUP", "CREATE", KEY, "g", 0])
    client.send(*(["XREADGROUP", "GROUP", "g", "c" * size, "STREAMS", KEY, ">"] for size in (MB, 1_024)))
    client.send(["DUMP", KEY])


@attack
def blocked_claim(client: Attacker) -> None:
    """Name one key 20,000 times in a blocked XREADGROUP CLAIM, and then make 20,000 entries pending."""
    ids = [f"{ms}-0" for ms in range(1, 20_001)]
    client.prepare(*(["XADD", KEY, each, "f", "v"] for each in ids), ["XGROUP", "CREATE", KEY, "g", "$"])
    streams = [KEY] * len(ids) + [">"] * len(ids)
    client.abandon(["XREADGROUP", "GROUP", "g", "waiter", "BLOCK", 0, "CLAIM", 6_000, "STREAMS", *streams])
    time.sleep(2)
    client.send(["XCLAIM", KEY, "g", "other", 0, *ids, "FORCE", "JUSTID"])
    time.sleep(7)


@attack
def xdel_on_a_draft(client: Attacker) -> None:
    """Let XDEL alternate between removing a block and searching one of 20 MB, in a tried transaction."""
    client.prepare(["XADD", KEY, "1-1", "f", b"x" * 20 * MB])
    client.prepare(*(["XADD", KEY, f"{ms}-1", "f", b"y" * 4_100] for ms in range(2, 5_004)))
    ids = flat((f"{ms}-1", "1-5") for ms in range(3, 5_003))
    client.send(*transaction(["XDEL", KEY, *ids], ["APPEND", OTHER, 1]))


@attack
def restored_huge_block(client: Attacker) -> None:
    """Restore a stream with 100,000 entries in one block, and delete from the front of that block."""
    ids = [(1 + (number << 33), 1 << 40) for number in range(100_000)]
    block = Block(id_of(*ids[0]), [b"f"])
    for each in ids:
        block.add(id_of(*each), [b"f", b"1"])
    stream = Stream()
    stream.entries = Entries.of_blocks([block])
    stream.last_id = block.top
    stream.added = len(ids)
    client.send(["RESTORE", KEY, 0, payload.dump(stream)])
    client.send(["XDEL", KEY, *(b"%d-%d" % each for each in ids[:20_000])])


@attack
def refused_writes_beside_wide_entries(client: Attacker) -> None:
    """Add 100,000 fields to each of 30 streams, fill the memory, and send writes that each measure it."""
    client.send(*(["XADD", name, "*", *[""] * 200_000] for name in keys(30)))
    client.send(*(["SETRANGE", name, 10 * MB, "x"] for name in keys_in(range(16_384), 26)))
    client.send(*[["SET", KEY, 1], ["INCR", OTHER]] * 100)


@attack
def ids_that_go_back(client: Attacker) -> None:
    """Add low ids to a block whose higher ones are deleted, which a node that loads it may trim otherwise."""
    client.prepare(["XADD", KEY, "100-0", "f", 1], ["XADD", KEY, "200-0", "f", 1], ["XDEL", KEY, "200-0"])
    client.send(["XTRIM", KEY, "MINID", 150], ["XSETID", KEY, "200-0", "MAXDELETEDID", "0-1"])
    client.send(["XSETID", KEY, "0-1"], *(["XADD", KEY, f"{ms}-0", "f", 1] for ms in range(1, 41)))
    time.sleep(5)
    client.send(["XTRIM", KEY, "MINID", 99])


# -- whole databases


@attack_without_shards
def swaps_under_watches(client: Attacker) -> None:
    """Swap two databases 50 times in one transaction while 50,000 of their keys are watched."""
    client.another().send(["SELECT", DATABASES[0]], ["WATCH", *keys(50_000)])
    client.send(*transaction(*[["SWAPDB", *DATABASES]] * 50))


@attack_without_shards
def flushes_under_a_long_watched_name(client: Attacker) -> None:
    """Flush a database 300 times in one transaction while a name of 24 MB is watched in it."""
    select: Request = ["SELECT", DATABASES[0]]
    client.another().send(select, ["WATCH", key("w" * 24 * MB)])
    client.send(select, *transaction(*[["FLUSHDB"]] * 300))


@attack
def many_changes_under_many_watches(client: Attacker) -> None:
    """Set one key 200,000 times in one MSET while 300 connections watch it."""
    for _ in range(300):
        client.another().send(["WATCH", KEY])
    client.send(["MSET", *[KEY, 1] * 200_000])


@attack_without_shards
def swap_under_waiters(client: Attacker) -> None:
    """Swap and flush a database while blocked clients wait for thousands of its keys."""
    select: Request = ["SELECT", DATABASES[0]]
    for side in ("LEFT", "RIGHT"):
        client.abandon(select, ["BLMPOP", 0, 20_001, key(side), *keys(20_000), side])
    client.abandon(select, ["XREAD", "BLOCK", 0, "STREAMS", *keys(2_000), *[0] * 2_000])
    time.sleep(2)
    client.send(select, ["SWAPDB", *DATABASES], ["FLUSHDB"])


# -- scripts


@attack
def hostile_scripts(client: Attacker) -> None:
    """Run all scripts that attack the memory and the C functions of Lua."""
    for text in client.chance.sample([*SCRIPTS.values()], len(SCRIPTS)):
        client.run_script(text, KEY)


@attack
def endless_script_that_has_written(client: Attacker) -> None:
    """Run a script that writes and never ends, so that only SCRIPT KILL frees the cluster."""
    reply = client.run_script("redis.call('set', KEYS[1], 1) while true do end", KEY)
    must(isinstance(reply, ErrorReply), f"the script has returned {reply!r}")
    must(client.prepare(["EXISTS", KEY]) == 0, "the write of a killed script has happened")


@attack
def script_of_tiny_writes(client: Attacker) -> None:
    """Write one counter two million times, which takes 50 MB in the log and 400 MB once it is decoded."""
    client.send(["EVAL", "for i = 1, 2e6 do redis.call('incr', KEYS[1]) end", 1, KEY])


@attack
def script_that_invents_keys(client: Attacker) -> None:
    """Read 200 MB of names in the script of a caching client, which a node would have to track."""
    script = "local long = KEYS[1] .. ('k'):rep(1e5) for i = 1, 2000 do redis.call('exists', long .. i) end"
    client.prepare(["HELLO", 3], ["CLIENT", "TRACKING", "ON"])
    client.send(["EVAL", script, 1, KEY])


# -- JSON


@attack
def emojis(client: Attacker) -> None:
    """Store documents of 4 MB and of 32 MB with an emoji in each string, which then decodes to 4 kB."""
    for strings in (4_000, 32_000):
        client.send(["JSON.SET", KEY, "$", json.dumps(["x" * 990 + "😀"] * strings, ensure_ascii=False)])


@attack
def one_value_for_many_matches(client: Attacker) -> None:
    """Set all 100 pages of a document to one long string, with a small request."""
    for name, size in zip(keys(10), (100_000, 35_000) * 5, strict=True):
        client.prepare(["JSON.SET", name, "$", json.dumps({"pages": ["short"] * 100})])
        client.send(["JSON.SET", name, "$.pages[*]", json.dumps("x" * size)])


@attack
def names_of_line_breaks(client: Attacker) -> None:
    """Delete 12 missing names from an object whose 200 names have 2,480 line breaks each."""
    breaks = "\n" * 2_480
    client.prepare(["JSON.SET", KEY, "$", json.dumps({f"{breaks}{number}": 1 for number in range(200)})])
    names = ",".join(f'"{breaks}x{number}"' for number in range(12))
    client.send(["JSON.DEL", KEY, f"$[{names}]"])


@attack
def documents_that_the_leader_has_read(client: Attacker) -> None:
    """Change 100 documents of 1.6 MB with one JSON.MSET, after only the leader has read them."""
    client.prepare(["JSON.SET", KEY, "$", json.dumps({"n": 0, "pages": ["x" * 160] * 10_000})])
    client.prepare(*(["COPY", KEY, name] for name in keys(100)))
    client.send(*(["JSON.GET", name, "$.n"] for name in keys(100)))
    client.send(["JSON.MSET", *flat((name, "$.n", 1) for name in keys(100))])


@attack
def paths_with_many_matches(client: Attacker) -> None:
    """Send paths that have an exponential number of candidates in a document of 120 bytes."""
    client.prepare(["JSON.SET", KEY, "$", DEEP])
    client.send(*([name, KEY, path] for name, path in product(("JSON.GET", "JSON.DEL"), HOSTILE_PATHS)))


@attack
def slow_numbers(client: Attacker) -> None:
    """Store and search documents of numbers that have large exponents, or lie between two floats."""
    for number in ("1e308", "2.4703282292062327209e-324", "1e23"):
        client.send(["JSON.SET", KEY, "$", f"[{f'{number},' * 100_000}1]"], ["JSON.ARRINDEX", KEY, "$", 1])


@attack
def slow_regular_expressions(client: Attacker) -> None:
    """Search long strings with expressions that RE2 runs slowly, or cannot compile."""
    client.prepare(["JSON.SET", KEY, "$", json.dumps(["a" * 10_000, "b" * 200_000])])
    for pattern in ("a[ab]{990}c", "a[acegikmoqsuwy02468]{0,990}b", "(a{33}){33}"):
        client.send(*([name, KEY, f'$[?(@=~"{pattern}")]'] for name in ("JSON.GET", "JSON.CLEAR")))


# -- search


@attack_without_shards
def long_paths_of_an_index(client: Attacker) -> None:
    """Index 1,000 documents by 960 sortable paths of 4 kB, or by as many as the limits allow."""
    client.prepare(*(["JSON.SET", name, "$", '{"a":1}'] for name in keys(1_000)))
    for fields, depth in ((960, 2_000), (125, 124)):
        schema = flat((f"${'.a' * depth}.b{at}", "AS", f"f{at}", "TAG", "SORTABLE") for at in range(fields))
        client.send(create_index("SCHEMA", *schema, on="JSON"))
    client.send(["FT.SEARCH", INDEX, "*", "TIMEOUT", 10_000])


@attack_without_shards
def many_changes_of_aliases(client: Attacker) -> None:
    """Change an alias 3,000 times in one transaction, while 24 indexes have 1,024 prefixes each."""
    for name in keys(24):
        prefixes = [f"{name}:{number}:" for number in range(1_024)]
        client.prepare(["FT.CREATE", name, "PREFIX", len(prefixes), *prefixes, "SCHEMA", "t", "TAG"])
    client.send(*transaction(*[["FT.ALIASUPDATE", INDEX, key(0)]] * 3_000))


@attack_without_shards
def many_drops_from_a_large_catalog(client: Attacker) -> None:
    """Drop 2,500 indexes in one transaction, while 300 others have 1,024 stop words each."""
    schema = ("SCHEMA", "t", "TAG")
    words = ["".join(letters) for letters in product("abcd", repeat=5)]
    client.prepare(*(create_index(*schema, name=name) for name in keys(2_500)))
    client.prepare(
        *(create_index("STOPWORDS", 1_024, *words, *schema, name=key(-1 - at)) for at in range(300))
    )
    client.send(*transaction(*(["FT.DROPINDEX", name] for name in keys(2_500))))


@attack_without_shards
def many_indexes_of_one_prefix(client: Attacker) -> None:
    """Write 5,000 keys with the prefix of 200 indexes, by one MSET."""
    client.prepare(*(create_index("SCHEMA", "t", "TAG", name=name) for name in keys(200)))
    client.send(["MSET", *flat((name, 1) for name in keys(5_000))])


@attack_without_shards
def words_of_one_stem(client: Attacker) -> None:
    """Index a document that has 32,768 different words with the same stem."""
    words = ["k".join(("", *vowels, "")) for vowels in product("aä", repeat=15)]
    client.prepare(create_index("LANGUAGE", "german", "SCHEMA", "t", "TEXT"))
    client.send(["HSET", KEY, "t", " ".join(words)], ["FT.SEARCH", INDEX, words[0], "NOCONTENT"])


@attack_without_shards
def unread_cursors(client: Attacker) -> None:
    """Open hundreds of cursors with pages of 5 MB, and read none of the pages."""
    client.prepare(create_index("SCHEMA", "t", "TAG"))
    client.prepare(*(["HSET", name, "t", 1, "text", b"x" * 10_000] for name in keys(1_000)))
    client.send(["FT.SEARCH", INDEX, "*", "NOCONTENT"])
    client.abandon(*[["FT.AGGREGATE", INDEX, "*", "LOAD", "*", "WITHCURSOR", "COUNT", 500]] * 300)
    time.sleep(2)


@attack_without_shards
def queries_during_an_expiry(client: Attacker) -> None:
    """Send queries while 20,000 indexed keys expire in the same millisecond."""
    client.prepare(create_index("SCHEMA", "t", "TAG"), *(["HSET", name, "t", 1] for name in keys(20_000)))
    deadline_s = time.time() + 3
    client.prepare(*(["PEXPIREAT", name, int(1000 * deadline_s)] for name in keys(20_000)))
    time.sleep(max(deadline_s - time.time(), 0))
    client.send(*[["FT.SEARCH", INDEX, "*", "NOCONTENT"]] * 200)


# -- Bloom filters


@attack
def huge_filters(client: Attacker) -> None:
    """Ask for huge filters with small requests: by a capacity, by an expansion, and by a header."""
    client.send(["BF.RESERVE", KEY, 0.01, 380_000_000])
    client.send(["BF.INSERT", OTHER, "CAPACITY", 1, "EXPANSION", 32_768, "ITEMS", *range(40_000)])
    client.send(*(["BF.LOADCHUNK", KEY, 1, layout.header()] for layout in HOSTILE_LAYOUTS.values()))


@attack
def filter_during_a_snapshot(client: Attacker) -> None:
    """Change all pages of a filter of 150 MB while a snapshot still holds the old ones."""
    client.prepare(["BF.RESERVE", KEY, 0.01, 110_000_000])
    force_snapshot(client, wait_s=0)
    client.send(*(["BF.MADD", KEY, *range(start, start + 300)] for start in range(0, 48_000, 300)))


@attack
def filter_with_many_layers(client: Attacker) -> None:
    """Let each item add a layer with more hashes to a filter, and then look up many items."""
    client.prepare(["BF.RESERVE", KEY, 0.01, 1, "EXPANSION", 1])
    client.send(["BF.MADD", KEY, *range(1_000)], ["BF.MEXISTS", KEY, *range(10_000)])
