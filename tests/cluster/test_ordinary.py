"""Ordinary requests succeed with default limits, at the leader, at a follower and through the proxy.

The default pipeline of redis-py is a transaction, so applications send transactions of thousands of calls.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any

import pytest

from bench.commands import Case, cases, payloads_of, request_of, values_of
from bench.driver import Request, chunk_of
from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.table import WRITE, find
from ironkv.testing import Cluster
from tests.profiles import in_turn

pytestmark = pytest.mark.system

WAYS = ("leader", "follower", "proxy")
SIZES = (10, 1_000, 100_000)
CALLS = 2_000
VISITS_ALL = re.compile(
    r"[SZ](DIFF|INTER|UNION)|GEO(RADIUS|SEARCH)|SORT|BIT(COUNT|OP)|L(INSERT|POS|REM|CS)|H(GETALL|KEYS|VALS)"
    r"|SMEMBERS|COPY|DUMP|RESTORE|KEYS|DIGEST|GET(EX)? string|.* (0 -1|- \+)$"
)
"""Requests that are not cheap on a large key, in Redis either. They are sent less often there."""


@pytest.fixture(params=WAYS)
def way(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def client(shared_cluster: Cluster, way: str) -> Iterator[Client]:
    leader = shared_cluster.wait_for_leader()
    if way == "proxy":
        port = shared_cluster.proxy().port
    elif way == "follower":
        port = shared_cluster.followers(leader)[0].port
    else:
        port = leader.port
    with Client("127.0.0.1", port, 120.0) as client:
        client.call("FLUSHALL")
        yield client


def errors_of(client: Client, requests: Sequence[Request]) -> set[str]:
    """Send requests, and return their errors, including those within the reply to a final EXEC."""
    replies: list[Any] = []
    for start in range(0, len(requests), 5_000):  # a node stops reading from a client whose replies pile up
        chunk = requests[start : start + 5_000]
        client.send_raw(chunk_of(chunk).data)
        replies += [client.read() for _ in chunk]
    if isinstance(replies[-1], list):
        replies += replies[-1]
    return {str(reply) for reply in replies if isinstance(reply, ErrorReply)}


def transaction(requests: Sequence[Request]) -> list[Request]:
    return [("MULTI",), *requests, ("EXEC",)]


def store_values(client: Client, size: int) -> list[str]:
    """Store a value of each type with `size` elements, and return their keys."""
    values = values_of(size)
    assert not errors_of(client, [each for requests in values.values() for each in requests])
    return [*values]


def test_transactions_of_short_reads(client: Client) -> None:
    store_values(client, 1_000)
    for count, line in (
        (2_000, "ZREVRANGE zset 0 9"),
        (1_000, "XRANGE stream 500 509"),
        (600, "GEOSEARCH geo FROMLONLAT 13.4 52.5 BYRADIUS 200 m"),
        (10_000, "PFCOUNT hll"),
    ):
        assert not errors_of(client, transaction([line.split()] * count)), line


@pytest.mark.nightly
def test_transactions_that_change_long_strings(client: Client) -> None:
    client.call("SETRANGE", "filter", 12_000_000, "x")
    client.call("SETRANGE", "log", 5_000_000, "x")
    for key in "filter", "new":
        assert not errors_of(client, transaction([("SETBIT", key, 9_600 * n, 1) for n in range(10_000)]))
    assert not errors_of(client, transaction([("APPEND", "log", "x" * 250)] * 20_000))
    assert client.call("BITCOUNT", "new") == 10_000
    assert client.call("STRLEN", "log") == 10_000_001


@pytest.mark.nightly
def test_transactions_over_many_hashes(client: Client) -> None:
    keys = [f"user:{number}" for number in range(50_000)]
    assert not errors_of(client, transaction([("HSET", key, "name", "x", "age", 1) for key in keys]))
    assert not errors_of(client, transaction([("HGETALL", key) for key in keys] * 2))


@pytest.mark.nightly
def test_pipeline_of_keys_behind_a_write(client: Client) -> None:
    for start in range(0, 300_000, 10_000):
        client.call("MSET", *(word for number in range(start, start + 10_000) for word in (number, 1)))
    assert not errors_of(client, [("SET", "a", 1), *[("KEYS", "*x*")] * 30])


@pytest.mark.parametrize("way", ["leader"])
def test_short_ranges_of_a_long_list_share_entries(client: Client) -> None:
    def last_index() -> int:
        return int(re.findall(r"raft_last_index:(\d+)", str(client.call("INFO", "raft")))[0])

    assert not errors_of(client, [("RPUSH", "list", *["x"] * 10_000)] * 40)
    before = last_index()
    assert not errors_of(client, [("LPUSH", "list", "x"), ("LRANGE", "list", 0, 9)] * 200)
    assert last_index() - before <= 4


def calls_of(case: Case, size: int, payloads: dict[str, bytes]) -> list[Request]:
    count = max(1, CALLS * 10 // size) if VISITS_ALL.match(case.request) else CALLS
    texts = *case.before, case.request
    return [request_of(text, number, (size, 2), payloads) for number in range(count) for text in texts]


def check_transactions(client: Client, chosen: Sequence[Case], size: int) -> None:
    keys = store_values(client, size)
    assert not errors_of(client, [("COPY", key, f"original:{key}") for key in keys])
    payloads = payloads_of(client)
    failures = {}
    for case in chosen:
        calls = calls_of(case, size, payloads)
        if errors := errors_of(client, transaction(calls)):
            failures[case.request] = min(errors)
        if find([str(word).encode() for word in calls[0]]).route is WRITE:
            copies = [("COPY", f"original:{key}", key, "REPLACE") for key in keys if key in calls[0]]
            assert not errors_of(client, [*copies, ("DEL", "new")])
    assert not failures, "\n".join(f"{request}: {error}" for request, error in failures.items())


@pytest.mark.nightly
@pytest.mark.parametrize("size", SIZES)
def test_transaction_of_each_data_command(client: Client, way: str, size: int) -> None:
    chosen = in_turn([*cases()], WAYS.index(way) + SIZES.index(size), parts_in_ci=3)
    check_transactions(client, chosen, size)
