"""The leader's limits on the size of a document and on the paths of an index. Apply has neither."""

import tracemalloc
from unittest import mock

import pytest

from ironkv.errors import CommandError, LimitExceeded
from ironkv.modules.json.state import editing, effort, text
from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.search.commands import schema
from ironkv.resp.replies import OK
from ironkv.state.commands.table import check_failed, find
from ironkv.state.keyspace.slot_codec import digest_of_keyspace, reread
from ironkv.state.rdb import payload
from ironkv.state.types.write_limits import WriteLimits
from tests.state.commands.local import Local
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

LIMIT = 100
TOO_LARGE = f"ERR a JSON document may have at most {LIMIT} bytes (limits.max_json_document_bytes)"
GROWING = [
    "JSON.SET k $.n 10", "JSON.SET k $.new 1", "JSON.MSET other $ 1 k $.n 10", 'JSON.MERGE k $ {"n":10}',
    "JSON.ARRAPPEND k $.a 1", "JSON.ARRINSERT k $.a 0 1", 'JSON.STRAPPEND k $.s "x"', "JSON.TOGGLE k $.b",
    "JSON.NUMINCRBY k $.n 1", "JSON.NUMMULTBY k $..n 2", "JSON.NUMPOWBY k $.n 2",
]  # fmt: skip
"""Writes that enlarge a `document` at the key `k`."""


def document(size: int) -> str:
    return '{"n":9,"b":true,"a":[],"s":"'.ljust(size - 2, "x") + '"}'


def limited(stored: str = "1") -> Local:
    """Return a keyspace that has the limits of a draft, and a document from before these limits."""
    local = Local(1_000)
    assert local.do(f"JSON.SET k $ {stored}") == OK
    local.keyspace.limits = WriteLimits(json_document_bytes=LIMIT)
    return local


def restore(key: bytes, stored: str) -> list[bytes]:
    return [b"RESTORE", key, b"0", payload.dump(JsonDocument(stored.encode())), b"REPLACE"]


@pytest.mark.parametrize("size", [LIMIT, 3 * LIMIT])
@pytest.mark.parametrize("line", GROWING)
def test_no_write_takes_a_document_beyond_the_limit_or_enlarges_a_larger_one(line: str, size: int) -> None:
    local = limited(document(size))
    reply = local.do(line)
    assert isinstance(reply, LimitExceeded)
    assert str(reply).startswith(TOO_LARGE)
    assert (local.do("JSON.GET k"), local.do("EXISTS other")) == (document(size).encode(), 0)
    local.keyspace.limits = None
    assert not isinstance(local.do(line), CommandError)


def test_the_limit_is_exact_and_counts_the_canonical_form_too() -> None:
    local = limited(document(LIMIT - 1))
    assert local.do('JSON.STRAPPEND k $.s "x"') == [LIMIT - 30]
    assert local.do(f"JSON.SET new $ {document(LIMIT)}") == OK
    expanding = f"[{'1e15,' * 10}1]"
    assert str(local.do(f"JSON.SET new $ {expanding}")) == TOO_LARGE
    assert str(local.reply(restore(b"new", expanding))) == TOO_LARGE


@pytest.mark.parametrize(
    "line",
    ["JSON.SET k $ {}", "JSON.MSET k $ {}", "JSON.MERGE k $ {}", "JSON.ARRAPPEND k $ {}",
     "JSON.ARRINSERT k $ 0 {}", "JSON.STRAPPEND k $ {}", "RESTORE"],
)  # fmt: skip
def test_a_long_text_is_refused_before_it_is_decoded(line: str) -> None:
    local = limited()
    long = document(LIMIT + 1)
    request = restore(b"k", long) if line == "RESTORE" else line.format(long).encode().split()
    with mock.patch.object(text, "decode", side_effect=AssertionError):
        assert str(local.reply(request)) == TOO_LARGE


def test_a_value_for_many_matches_is_refused_before_the_document_is_built() -> None:
    local = limited(f"[{'0,' * 40}0]")
    with mock.patch.object(editing, "encode", wraps=editing.encode) as encode:
        assert str(local.do(f'JSON.MERGE k $[*] "{"x" * 60}"')) == TOO_LARGE
    assert encode.call_count == 2


def test_a_larger_document_can_be_read_changed_moved_and_deleted() -> None:
    large = document(3 * LIMIT)
    local = limited(large)
    assert local.reply([b"JSON.SET", b"k", b"$", large.replace(",", ", ").encode()]) == OK
    assert local.reply(restore(b"k", large)) == OK
    lines = [
        "JSON.GET k $.s",
        "JSON.SET k $.n 8",
        "JSON.DEL k $.b",
        "RENAME k new",
        "COPY new k",
        "MOVE new 1",
    ]
    assert not any(isinstance(local.do(line), CommandError) for line in lines)
    assert local.do("JSON.DEL k") == 1


def test_a_write_may_open_only_so_many_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(effort, "OPENED_FLOOR", 1_000)
    local = limited("[" * 20 + document(200) + "]" * 20)
    line = f"JSON.SET k ${'[0]' * 20}.n 1"
    assert isinstance(reply := local.do(line), LimitExceeded)
    assert "one path may open" in str(reply)
    local.keyspace.limits = None
    assert local.do(line) == OK


# -- the paths of an index


def fields(count: int, path_bytes: int, name: str = "f") -> str:
    return " ".join(f"{'$.'.ljust(path_bytes, 'a')} AS {name}{number} TAG" for number in range(count))


@pytest.mark.parametrize(("count", "path_bytes"), [(1, 257), (129, 256)])
def test_long_paths_are_refused_before_they_are_compiled_and_only_on_a_draft(
    count: int, path_bytes: int
) -> None:
    local = limited()
    line = f"FT.CREATE i ON JSON SCHEMA {fields(count, path_bytes)}"
    with mock.patch.object(schema, "compile_path") as compiled:
        assert isinstance(reply := local.do(line), LimitExceeded)
    assert "256 bytes each and 32768 bytes together" in str(reply)
    assert compiled.call_count == 2 * (count - 1)  # by the check, and by the handler
    local.keyspace.limits = None
    assert local.do(line) == OK
    check_failed(line.encode().split())  # replay calls this for the same request, whose index exists by then


def test_ft_alter_counts_the_paths_that_the_index_has() -> None:
    local = limited()
    assert local.do(f"FT.CREATE i ON JSON SCHEMA {fields(127, 256)}") == OK
    assert local.do(f"FT.ALTER i SCHEMA ADD {fields(1, 256, 'last')}") == OK
    assert isinstance(local.do("FT.ALTER i SCHEMA ADD $.a TAG"), LimitExceeded)


def test_apply_still_compiles_a_long_path() -> None:
    assert "Invalid JSONPath" in str(Local(1_000).do(f"FT.CREATE i ON JSON SCHEMA $.{'a' * 300}[ TAG"))


# -- on nodes


def test_the_leader_refuses_on_every_way(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask(f"CONFIG SET limits.max_json_document_bytes {LIMIT}")
    write = f"JSON.SET k $ {document(LIMIT + 1)}"
    assert client.ask("SET a 1", write, "INCR a") == [b"OK", f"-{TOO_LARGE}", 2]
    assert TOO_LARGE in client.ask("MULTI", "INCR a", write, "EXEC")[-1]
    script = b"return redis.call('JSON.SET', 'k', '$', ARGV[1])"
    assert TOO_LARGE in client.call(b"EVAL", script, b"0", document(LIMIT + 1).encode())
    assert client.call(*restore(b"k", document(LIMIT + 1))) == f"-{TOO_LARGE}"
    assert "256 bytes each" in client.ask(f"FT.CREATE i ON JSON SCHEMA {fields(1, 257)}")[0]
    assert client.ask("EXISTS k", "GET a", "FT._LIST") == [0, b"2", []]


def test_the_default_is_4_mb(leader: VirtualNode) -> None:
    client = leader.client()
    assert client.call(b"JSON.SET", b"k", b"$", document(4 << 20).encode()) == b"OK"
    emojis = document(4 << 20).replace("x", "\N{GRINNING FACE}", 1).encode()
    assert "at most 4194304 bytes" in client.call(b"JSON.SET", b"k", b"$", emojis)


def test_a_follower_applies_what_its_own_setting_would_refuse(cluster: Cluster) -> None:
    for follower in cluster.followers():
        follower.server.live_settings.change({"limits.max_json_document_bytes": LIMIT})
    assert cluster.leader().client().ask(f"JSON.SET k $ {document(3 * LIMIT)}") == [b"OK"]
    cluster.advance(200)
    assert len({digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}) == 1


def test_a_larger_document_survives_a_replay_and_a_snapshot(make_cluster: Maker) -> None:
    large = document(WriteLimits().json_document_bytes + 1).encode()
    cluster = make_cluster(1).boot()
    client = cluster.elect().client()
    client.ask("CONFIG SET limits.max_json_document_bytes 8mb")
    assert client.call(b"JSON.SET", b"k", b"$", large) == b"OK"
    client.ask("CONFIG SET limits.max_json_document_bytes 4mb")
    cluster.crash(*cluster.names)
    leader = cluster.boot().elect()
    assert "at most 4194304 bytes" in leader.client().call(b"JSON.SET", b"new", b"$", large)
    assert leader.client().ask("JSON.GET k") == [large]
    assert digest_of_keyspace(reread(leader.keyspace)) == digest_of_keyspace(leader.keyspace)


@pytest.mark.parametrize("element", ["[[[[[[]]]]]]", '{"":{}}', f'"{"x" * 999}\N{GRINNING FACE}"'], ids=len)
def test_the_leader_needs_room_for_the_peak_of_decoding(element: str) -> None:
    sent = f"[{','.join([element] * (100_000 // len(element)))}]".encode()
    args = [b"JSON.SET", b"k", b"$", sent]
    allocates = find(args).allocates
    assert allocates is not None
    tracemalloc.start()
    try:
        text.canonical(sent)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak <= allocates(Local(1_000).db, args).scratch
