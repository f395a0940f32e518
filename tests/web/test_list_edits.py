"""The console's API on lists that change between the page's load and its request."""

from base64 import b64decode

import pytest

from ironkv.admin.client.connection import Client
from ironkv.testing import Node
from tests.web.conftest import post

pytestmark = pytest.mark.system


@pytest.mark.parametrize(
    ("shown", "index", "now", "left"),
    [
        ("abc", 2, "xabc", "xab"),
        ("abc", -1, "xabc", "xab"),
        ("abc", 0, "abcx", "bcx"),
        ("abc", 1, "xyab", "xya"),
        ("abc", 1, "bc", "c"),
        ("aba", 2, "xaba", "xab"),
        ("aaa", -1, "aaaa", "aaa"),
        ("abc", 2, "xab", None),
        ("aba", 2, "ab", None),
        ("aba", 0, "ba", None),
        ("aba", 0, "ababa", None),
        ("abc", 1, "bxab", None),
        ("abc", 0, "", None),
    ],
)
def test_removal_follows_its_element_or_is_refused(
    node: Node, client: Client, shown: str, index: int, now: str, left: str | None
) -> None:
    if now:
        client.call("RPUSH", "jobs", *now)
    value = shown[index]
    old = {
        "name": b"%d" % index,
        "value": value.encode(),
        "list_length": len(shown),
        "is_unique": shown.count(value) == 1,
    }
    answer = post(node, "/api/edit", key=b"jobs", edit={"do": "remove", "type": "list", "old": old})
    assert answer.status == (409 if left is None else 200)
    assert b"".join(client.call("LRANGE", "jobs", 0, -1)).decode() == (left or now)


@pytest.mark.parametrize(("count", "size"), [(250, 10), (5, 600_000)])
def test_pages_from_the_tail_have_each_element_once(
    node: Node, client: Client, count: int, size: int
) -> None:
    elements = [(b"%d" % number).ljust(size) for number in range(count)]
    client.call("RPUSH", "jobs", *elements)
    seen, at = [], ""
    while at is not None:
        page = post(node, "/api/value", key=b"jobs", at=at, reverse=True).json["page"]
        seen += [b64decode(cell) for [cell] in page["rows"]]
        at = page["next"]
    assert seen == elements[::-1]
