"""A node whose machine cannot load NumPy serves its keys, and explains why it has no indexes."""

from types import SimpleNamespace

import pytest

from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.modules.search import checks
from ironkv.modules.search.state import indexer, requirements
from tests.modules.search.node.requests import COUNT, CREATE, fill, info, pairs

CAUSE = "because NumPy needs an x86-64-v2 CPU, and this one has no sse4_2"


@pytest.fixture
def use_old_cpu(monkeypatch):
    """Return a function after which nodes start on a CPU without x86-64-v2."""

    def crash():
        raise AssertionError("SIGILL")

    def use():
        monkeypatch.setattr(requirements, "missing_cpu_features", lambda: ["sse4_2"])
        monkeypatch.setattr(indexer, "import_engine", crash)

    return use


def restart(node):
    cluster, name = node.cluster, node.id
    cluster.crash(name)
    return cluster.boot(name).advance(3_000).nodes[name]


@pytest.mark.parametrize(
    "requests",
    [[CREATE], ["MULTI", CREATE, "EXEC"]],
)
def test_no_index_is_created(node, use_old_cpu, requests):
    use_old_cpu()
    node = restart(node)
    client = node.client()
    assert f"this node cannot create an index, {CAUSE}" in str(client.ask(*requests))
    assert client.ask("FT._LIST") == [[]]


def test_index_in_the_log_leaves_the_keys_usable(node, use_old_cpu):
    assert node.client().ask(CREATE, "HSET d:old t red") == [b"OK", 1]
    use_old_cpu()
    node = restart(node)
    client = node.client()
    fill(client, 3)
    assert client.ask("HGET d:old t") == [b"red"]
    for query in (COUNT, "FT.AGGREGATE i *", "FT.TAGVALS i t", "FT.DROPINDEX i DD"):
        assert client.ask(query)[0].startswith(f"-ERR the index i cannot be used on this node, {CAUSE}")
    assert CAUSE in str(client.ask("MULTI", "FT.ALTER i SCHEMA ADD u TAG", COUNT, "EXEC")[-1])
    errors = pairs(pairs(client.ask("FT.INFO i")[0])[b"Index Errors"])
    assert CAUSE.encode() in errors[b"last indexing error"]
    assert info(client)["search_indexes_building"] == "0"
    (finding,) = checks.judge([NodeStatus("n1", "h", 1, info(client))])
    assert f"fail on n1, {CAUSE}" in finding.text
    assert client.ask("FT.DROPINDEX i", "FT._LIST") == [b"OK", []]


def test_follower_applies_the_index_of_its_leader(cluster, use_old_cpu, monkeypatch):
    leader = cluster.leader()
    follower = cluster.followers()[0]
    use_old_cpu()
    follower = restart(follower)
    monkeypatch.undo()
    client = leader.client()
    assert client.ask(CREATE) == [b"OK"]
    fill(client, 3)
    cluster.advance(1_000)
    assert client.ask(COUNT) == [[3]]
    assert follower.client().ask("FT._LIST", "DBSIZE") == [[b"i"], 3]
    assert info(follower.client())["search_broken_indexes"] == "1"


def test_missing_library_is_named(monkeypatch):
    monkeypatch.setattr(requirements, "LIBRARIES", ("numpy", "absent_library"))
    assert "the Python module absent_library is missing" in requirements.engine_problem()


def test_features_are_read_from_the_cpu(monkeypatch):
    qemu64 = [0x00060FB1, 0x00000800, 0x80002001, 0x078BFBFD]
    glibc = SimpleNamespace(__x86_get_cpuid_feature_leaf=lambda leaf: qemu64)
    monkeypatch.setattr(requirements.platform, "machine", lambda: "x86_64")
    monkeypatch.setattr(requirements.ctypes, "CDLL", lambda name: glibc)
    assert requirements.missing_cpu_features() == ["ssse3", "sse4_1", "sse4_2", "popcnt"]


def test_both_sources_agree_that_this_cpu_runs_numpy(monkeypatch):
    assert requirements.missing_cpu_features() == []
    monkeypatch.setattr(requirements.ctypes, "CDLL", lambda name: object())
    assert requirements.missing_cpu_features() == []
