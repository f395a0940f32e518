"""Key browser and editor of the console, through their HTTP routes."""

from base64 import b64decode
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.connection import Argument, Client
from ironkv.testing import Cluster, Node
from ironkv.web.key_browser import NAME_MAX, PAGE_BYTES, PAGE_ROWS
from tests.cluster.conftest import CALM
from tests.web.conftest import TOKEN, Answer, get, post, settled

pytestmark = pytest.mark.system

KEY = b"\xff\x00 key\r\n"
OLD = b"\xfe\x00old\r"
NEW = b"\x80new\r\n"
HOUR_MS = 3_600_000
ROUTES = ("/api/keys", "/api/types", "/api/value", "/api/edit", "/api/command", "/api/run")


def pages(node: Node, key: bytes = KEY, **more: object) -> list[list[list[Any]]]:
    """Return the rows of all pages of a value. A fragment is (its beginning, the size of the whole)."""
    found = []
    at = ""
    while at is not None:
        answer = post(node, "/api/value", key=key, at=at, **more)
        assert len(answer.text) < 1_500_000
        page = answer.json["page"]
        found.append([[_cell(each) for each in row] for row in page["rows"]])
        at = page["next"]
    return found


def _cell(given: str | list[Any]) -> object:
    return b64decode(given) if isinstance(given, str) else (b64decode(given[0]), given[1])


def rows(node: Node, **more: Any) -> list[list[Any]]:
    return [row for page in pages(node, **more) for row in page]


def names(node: Node, **more: Any) -> tuple[set[bytes], int]:
    """Return the keys that a whole scan lists, and the number of the others."""
    found = set()
    unlisted = 0
    cursor = "0"
    while True:
        page = post(node, "/api/keys", cursor=cursor, **more).json
        found |= set(map(b64decode, page["keys"]))
        unlisted += page["unlisted"]
        if (cursor := page["cursor"]) == "0":
            return found, unlisted


def edit(node: Node, do: str, db: int = 0, **fields: object) -> Answer:
    return post(node, "/api/edit", key=KEY, db=db, edit={"do": do, **fields})


def fill(client: Client, kind: str, elements: list[bytes]) -> list[list[bytes]]:
    """Write elements to KEY, and return the rows that stand for them."""
    numbered = [(b"%d" % number, each) for number, each in enumerate(elements, 1)]
    if kind == "stream":
        client.pipeline([["XADD", KEY, number + b"-0", "f", each] for number, each in numbered])
        return [[number + b"-0", b"f", each] for number, each in numbered]
    name = {"list": "RPUSH", "set": "SADD", "hash": "HSET", "zset": "ZADD"}[kind]
    words = [list(pair) if kind in ("hash", "zset") else [pair[1]] for pair in numbered]
    client.call(name, KEY, *(word for each in words for word in each))
    return [each[::-1] for each in words] if kind == "zset" else words


COLLECTIONS = pytest.mark.parametrize("kind", ["list", "hash", "set", "zset", "stream"])


def test_scan_lists_the_keys_of_one_database(node: Node, client: Client) -> None:
    many = {b"user:%d" % number for number in range(2_500)}
    client.call("SET", "elsewhere", 1)
    client.call("SELECT", 5)
    client.call("MSET", *(word for key in many for word in (key, b"x")), b"", b"x")
    client.call("RPUSH", KEY, "x")
    client.call("PEXPIRE", KEY, HOUR_MS)
    assert len(post(node, "/api/keys", db=5).json["keys"]) == 1_000
    assert names(node, db=5) == ({*many, KEY, b""}, 0)
    assert names(node, db=5, match=b"\xff*") == names(node, db=5, type="list") == ({KEY}, 0)
    (kind, ttl_ms), *others = post(node, "/api/types", db=5, keys=[KEY, b"", b"elsewhere"]).json
    assert (kind, others) == ("list", [["string", -1], ["none", -2]])
    assert 0 < ttl_ms <= HOUR_MS


def test_huge_names_hide_no_other_keys(node: Node, client: Client) -> None:
    listed = {b"%d" % number for number in range(20)} | {b"n" * NAME_MAX}
    client.pipeline([["SET", key, 1] for key in (*listed, b"x" * (NAME_MAX + 1), b"y" * 1_100_000)])
    assert names(node) == (listed, 2)


@COLLECTIONS
def test_pages_have_each_element_once(node: Node, client: Client, kind: str) -> None:
    written = fill(client, kind, [b"\xff%d" % number for number in range(6 * PAGE_ROWS)])
    found = pages(node, reverse=False)
    assert [len(page) for page in found] == [PAGE_ROWS] * 6
    shown = [row for page in found for row in page]
    assert sorted(shown) == sorted(written) if kind in ("hash", "set") else shown == written
    if kind in ("zset", "stream"):
        assert rows(node, reverse=True) == written[::-1]
    if kind in ("hash", "set", "zset"):
        assert rows(node, match=written[77][0]) == [written[77]]


@COLLECTIONS
def test_huge_element_is_cut_and_hides_no_others(node: Node, client: Client, kind: str) -> None:
    huge = b"h" * 1_100_000
    elements = [huge if number == 150 else b"%d" % number for number in range(160)]
    small = [row for row in fill(client, kind, elements) if huge not in row]
    shown = rows(node)
    (cut,) = [row for row in shown if isinstance(row[-1], tuple)]
    beginning, size = cut[-1]
    assert huge.startswith(beginning)
    assert size == len(huge)
    assert sorted(row for row in shown if row is not cut) == sorted(small)


def test_long_string_comes_in_pages(node: Node, client: Client) -> None:
    for value in (b"", bytes(range(256)) * (2 * PAGE_BYTES // 256), b"x" * (PAGE_BYTES + 1)):
        client.call("SET", KEY, value)
        parts = [value[at : at + PAGE_BYTES] for at in range(0, len(value) or 1, PAGE_BYTES)]
        assert rows(node) == [[part] for part in parts]


def test_page_beyond_the_end_is_the_last_one(node: Node, client: Client) -> None:
    fill(client, "list", [b"x"] * (PAGE_ROWS + 1))
    assert post(node, "/api/value", key=KEY, at="500").json["page"]["offset"] == PAGE_ROWS


def test_stream_shows_its_groups(node: Node, client: Client) -> None:
    client.call("XGROUP", "CREATE", KEY, OLD, 0, "MKSTREAM")
    value = post(node, "/api/value", key=KEY).json
    assert value["page"]["rows"] == []
    assert [(b64decode(each["name"]), each["pending"]) for each in value["groups"]] == [(OLD, 0)]


ELEMENTS: dict[str, tuple[dict[str, bytes], dict[str, bytes], list[bytes], list[Argument]]] = {
    # An element, its replacement, the row of that, and a change by another client.
    "string": ({"value": OLD}, {"value": NEW}, [NEW], ["APPEND", KEY, "x"]),
    "list": ({"name": b"0", "value": OLD}, {"value": NEW}, [NEW], ["LPUSH", KEY, "x"]),
    "hash": ({"name": OLD, "value": b"false"}, {"value": NEW}, [OLD, NEW], ["HSET", KEY, OLD, "x"]),
    "set": ({"name": OLD}, {"name": NEW}, [NEW], ["SMOVE", KEY, "other", OLD]),
    "zset": ({"name": OLD, "value": b"0.5"}, {"value": b"-inf"}, [OLD, b"-inf"], ["ZINCRBY", KEY, 1, OLD]),
}


@pytest.mark.parametrize("kind", ELEMENTS)
def test_edit_keeps_the_ttl(node: Node, client: Client, kind: str) -> None:
    old, new, row, _ = ELEMENTS[kind]
    client.call("SELECT", 7)
    assert edit(node, "create", 7, type=kind, new=old, ttl_ms=HOUR_MS).status == 200
    deadline = client.call("PEXPIRETIME", KEY)
    assert deadline not in (-1, -2)
    assert edit(node, "replace", 7, type=kind, old=old, new=new).status == 200
    assert rows(node, db=7) == [row]
    assert client.call("PEXPIRETIME", KEY) == deadline


@pytest.mark.parametrize("kind", ELEMENTS)
def test_edit_does_not_undo_the_write_of_another_client(node: Node, client: Client, kind: str) -> None:
    old, new, _, other = ELEMENTS[kind]
    for change in (other, ["DEL", KEY]):
        client.call("DEL", KEY)
        assert edit(node, "create", type=kind, new=old).status == 200
        client.call(*change)
        before = client.call("DUMP", KEY)
        refused = edit(node, "replace", type=kind, old=old, new=new)
        assert (refused.status, "has changed" in refused.text) == (409, True)
        assert client.call("DUMP", KEY) == before


def test_edit_keeps_the_ttl_of_a_field(node: Node, client: Client) -> None:
    client.call("HSETEX", KEY, "PX", HOUR_MS, "FIELDS", 1, "f", OLD)
    deadline = client.call("HPEXPIRETIME", KEY, "FIELDS", 1, "f")
    assert (
        edit(node, "replace", type="hash", old={"name": b"f", "value": OLD}, new={"value": NEW}).status == 200
    )
    assert client.call("HPEXPIRETIME", KEY, "FIELDS", 1, "f") == deadline
    assert 0 < post(node, "/api/value", key=KEY).json["field_ttls_ms"][0] <= HOUR_MS


@COLLECTIONS
def test_element_is_added_and_removed(node: Node, client: Client, kind: str) -> None:
    element = {"name": b"2" if kind == "list" else b"9-0", "value": b"1", "fields": [b"f", NEW]}
    assert edit(node, "add", type=kind, new=element).status == 409, "it would come back without its TTL"
    written = fill(client, kind, [b"1", b"2"])
    assert edit(node, "add", type=kind, new=element).status == 200
    assert len(rows(node)) == 3
    if kind != "list":
        assert edit(node, "add", type=kind, new=element).status == 409
    assert edit(node, "remove", type=kind, old=element).status == 200
    assert edit(node, "remove", type=kind, old=element).status == 409
    assert rows(node, reverse=False) == written, "of equal list elements, the named one is removed"


def test_key_is_expired_renamed_and_deleted(node: Node, client: Client) -> None:
    assert [edit(node, "expire", ttl_ms=each).status for each in (1, None)] == [409, 409]
    client.call("MSET", KEY, 1, "taken", 2)
    assert edit(node, "create", type="string", new={}).status == 409
    assert edit(node, "expire", ttl_ms=0).status == 400, "it would delete the key"
    assert edit(node, "expire", ttl_ms=HOUR_MS).status == 200
    assert 0 < post(node, "/api/value", key=KEY).json["ttl_ms"] <= HOUR_MS
    assert [edit(node, "expire", ttl_ms=None).status for _ in range(2)] == [200, 200]
    assert client.call("PTTL", KEY) == -1
    assert edit(node, "rename", to=b"taken").status == 409
    assert edit(node, "rename", to=NEW).status == 200
    assert client.call("MGET", KEY, "taken", NEW) == [None, b"2", b"1"]
    client.call("SET", KEY, 1)
    assert edit(node, "delete").status == 200
    assert post(node, "/api/value", key=KEY).status == 404


def test_invalid_edit_writes_nothing(node: Node, client: Client) -> None:
    assert "not a valid float" in edit(node, "create", type="zset", new={"value": b"one"}).text
    assert "expire time" in edit(node, "create", type="string", new={}, ttl_ms=(1 << 63) - 1).text
    assert client.call("DBSIZE") == 0


def test_largest_editable_element_fits_into_a_request(node: Node, client: Client) -> None:
    old = b"o" * 1_040_000
    new = b"n" * 1_040_000
    client.call("RPUSH", KEY, old)
    assert rows(node) == [[old]]
    assert (
        edit(node, "replace", type="list", old={"name": b"0", "value": old}, new={"value": new}).status == 200
    )


@pytest.mark.parametrize("path", ROUTES)
def test_invalid_requests_are_refused(node: Node, path: str) -> None:
    assert post(node, path, None).status == 401
    assert get(node, path, TOKEN).status == 405, "a link must not do it"
    assert get(node, path, TOKEN, "POST", b"{}", **{"Content-Type": "text/plain"}).status == 415, "nor a form"
    valid = {"key": KEY, "keys": [], "edit": {"do": "delete"}, "line": "PING", "words": [b"PING"]}
    assert post(node, path, **valid, db=16).status == 400
    for body in (
        b"",
        b"[]",
        b"\xff",
        b'{"key": "!", "match": "!", "keys": ["!"], "words": []}',
        b"[" * 9_999,
    ):
        assert get(node, path, TOKEN, "POST", body, **{"Content-Type": "application/json"}).status == 400, (
            body[:20]
        )


def test_without_a_token_keys_are_read_only(watched: Cluster) -> None:
    settled(watched).write("SET", KEY, OLD)
    node = watched.followers()[0]
    assert post(node, "/api/edit", None, key=KEY, edit={"do": "delete"}).status == 403
    assert post(watched.wait_for_leader(), "/api/run", None, words=[b"DEL", KEY], db=0).status == 403
    assert rows(node) == [[OLD]]


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["forward", "redirect", "readonly"])
def test_follower_reads_and_edits_in_each_mode(tmp_path: Path, mode: str) -> None:
    """The default mode is that of the other tests. The default user must not limit the token."""
    settings = {**CALM, "http": {"enabled": True, "token": TOKEN}, "server": {"on_follower_write": mode}}
    with Cluster(2, parent=tmp_path, settings=settings) as cluster:
        node = settled(cluster).followers()[0]
        cluster.write("ACL", "SETUSER", "default", "resetkeys", "-@scripting")
        old = {"name": b"f", "value": OLD}
        assert edit(node, "create", type="hash", new=old).status == 200
        assert edit(node, "replace", type="hash", old=old, new={"value": NEW}).status == 200
        assert edit(node, "replace", type="hash", old=old, new={"value": NEW}).status == 409
        assert names(node) == ({KEY}, 0)
        assert rows(node) == [[b"f", NEW]]
        assert edit(node, "delete").status == 200
        assert names(node) == (set(), 0)
        assert get(node, "/api/node", TOKEN).json["databases"] == (1 if mode == "redirect" else 16)
