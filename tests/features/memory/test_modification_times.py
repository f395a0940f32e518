"""The LRM policies evict the keys that were not written for the longest time, however often they are read."""

import pytest

from ironkv.state.keyspace.accesses import ModificationTimes
from ironkv.state.slots import slot_of
from tests.node.conftest import Maker


@pytest.mark.extended
@pytest.mark.parametrize("policy", ["allkeys-lrm", "volatile-lrm"])
def test_only_writes_renew_a_key(make_cluster: Maker, policy: str) -> None:
    cluster = make_cluster(size=1).boot()
    cluster.elect()
    node = cluster.leader()
    client = node.client()
    for line in (f"CONFIG SET maxmemory-policy {policy}", "SET read 1 EX 900", "SET written 1 EX 900"):
        client.ask(line)
    accesses = node.keyspace.database(0).accesses
    assert isinstance(accesses, ModificationTimes)

    def times() -> list[int]:
        return [accesses.scores(slot_of(key), [key])[0] for key in (b"read", b"written")]

    before = times()
    accesses.now_ms += 5_000
    for line in ("GET read", "MGET read", "STRLEN read", "INCR written"):
        client.ask(line)
    read, written = times()
    assert read == before[0]
    assert written > before[1]
