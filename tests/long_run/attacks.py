"""The table of careless requests: mistakes of an application that must end no node (SECURITY.md).

The sizes are for nodes with 512 MB. The long run sends these cases in their own phase, and `test_careless`
sends each to a new cluster. Requests that are crafted to exhaust time or memory do not belong here.

To add a case, write a function with `@attack` and one sentence. It uses only the keys that `key` names.
"""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from ironkv.admin.client.connection import Argument, ErrorReply
from tests.long_run.attacker import PREFIX, Attacker, Request
from tests.sim.checks import must

MB: Final = 1_000_000

Send = Callable[[Attacker], None]


class Attack(NamedTuple):
    name: str
    send: Send


ATTACKS: Final[dict[str, Attack]] = {}


def attack(send: Send) -> None:
    """Add a case to the table."""
    ATTACKS[send.__name__] = Attack(send.__name__, send)


def key(name: object = "") -> str:
    """Return the name of a key, or without `name` their prefix. All keys have the same slot."""
    return f"{PREFIX}{{h}}{name}"


KEY: Final = key("a")
OTHER: Final = key("b")


def keys(number: int) -> list[str]:
    return [*map(key, range(number))]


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


def fill(client: Attacker, value_bytes: int) -> list[str]:
    """Store strings until a write is refused, at most 600 MB. Return their keys."""
    names = keys(600 * MB // value_bytes)
    value = b"x" * value_bytes
    for start in range(0, len(names), 50):
        reply = client.send(["MSET", *flat((name, value) for name in names[start : start + 50])])
        if isinstance(reply, ErrorReply):
            return names[: start + 50]
    return names


@attack
def whole_huge_key(client: Attacker) -> None:
    """Read a hash of 120 MB whole: alone, behind a write, in a transaction and in a script."""
    client.prepare(*in_steps(["HSET", KEY], 120_000, lambda number: [number, b"x" * 1_000]))
    read: Request = ["HGETALL", KEY]
    client.send_and_leave(read)
    client.send_and_leave(["INCR", OTHER], *[read] * 3)
    client.send_and_leave(*transaction(["INCR", OTHER], *[read] * 10))
    client.send_and_leave(["EVAL", "return #redis.call('hgetall', KEYS[1])", 1, KEY])


def fill_stream(client: Attacker) -> None:
    """Make a stream that takes 30 MB, and over 400 MB once its entries are decoded."""
    fields = flat((f"f{number}", 10 + number) for number in range(100))
    client.prepare(*[["XADD", KEY, "*", *fields]] * 75_000)


@attack
def whole_huge_stream(client: Attacker) -> None:
    """Send XREADGROUP and XRANGE without COUNT to a long stream."""
    fill_stream(client)
    client.prepare(["XGROUP", "CREATE", KEY, "g", 0])
    client.send_and_leave(["XREADGROUP", "GROUP", "g", "c", "STREAMS", KEY, ">"])
    client.send_and_leave(["XRANGE", KEY, "-", "+"])
    client.send_and_leave(*transaction(["INCR", OTHER], ["XRANGE", KEY, "-", "+"]))
    client.send_and_leave(["EVAL", "return #redis.call('xrange', KEYS[1], '-', '+')", 1, KEY])


@attack
def runaway_union(client: Attacker) -> None:
    """Store a union that reads 120 million members, and repeat it at once on a new connection."""
    client.prepare(*in_steps(["ZADD", KEY], 40_000, lambda number: [number, number]))
    for _ in range(3):
        client.send_and_leave(["ZUNIONSTORE", OTHER, 3_000, *[KEY] * 3_000])


@attack
def bits_at_huge_offsets(client: Attacker) -> None:
    """Use large ids as the offsets of bits in many keys, in a transaction and in a pipeline."""
    for offset, count in ((4_000 * MB, 10), (80 * MB, 100), (800_000, 10_000)):
        writes: list[Request] = [["SETBIT", name, offset, 1] for name in keys(count)]
        client.send(*transaction(*writes))
        client.send(*writes)
        client.prepare(["DEL", *keys(count)])


@attack
def bitmaps_built_under_one_name(client: Attacker) -> None:
    """Build many large bitmaps under a temporary name that exists already, and rename each."""
    bit: Request = ["SETBIT", *keys(1), 80 * MB, 1]
    client.prepare(bit)
    writes: list[Request] = []
    for name in keys(100)[1:]:
        writes += bit, ["RENAME", *keys(1), name]
    client.send(*transaction(*writes))
    client.send(*writes)
    client.prepare(["DEL", *keys(100)])


@attack
def set_that_grows_for_ever(client: Attacker) -> None:
    """Add members to a set until they are refused. Its table would have to double, by 168 MB at once."""
    for request in in_steps(["SADD", KEY], 6_000_000, lambda number: [number]):
        if isinstance(client.send(request), ErrorReply):
            break


def _one_more_field(client: Attacker) -> list[Request]:
    """Make 4,500 packed hashes of 9 kB. Return the writes after which each of them takes 130 kB."""
    names = keys(4_500)
    client.prepare(["HSET", KEY, *flat((f"{number:03x}", "vv") for number in range(1_024))])
    client.prepare(*(["COPY", KEY, name] for name in names))
    return [["HSET", name, "new", "vv"] for name in names]


@attack
def one_more_field_in_a_transaction(client: Attacker) -> None:
    """Add a field to each of many hashes in one transaction, as the default pipeline of redis-py does."""
    client.send(*transaction(*_one_more_field(client)))


@attack
def one_more_field_in_a_pipeline(client: Attacker) -> None:
    """Add a field to each of many hashes in a pipeline."""
    client.send(*_one_more_field(client))


@attack
def endless_script(client: Attacker) -> None:
    """Run a script that only SCRIPT KILL ends, and one that writes until it is refused."""
    reply = client.run_script("redis.call('set', KEYS[1], 1) while true do end", KEY)
    must(isinstance(reply, ErrorReply), f"the script has returned {reply!r}")
    client.send(["EVAL", "while true do redis.call('rpush', KEYS[1], 'job') end", 1, KEY])
    must(client.prepare(["EXISTS", KEY]) == 0, "a write of an endless script has happened")


@attack
def refill(client: Attacker) -> None:
    """Fill the memory, delete all, and fill it again with values of another size."""
    client.prepare(["DEL", *fill(client, 4_000)])
    fill(client, 50_000)
