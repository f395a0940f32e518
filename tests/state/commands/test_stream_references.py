"""Groups of streams since Redis 8.2: KEEPREF, DELREF, ACKED, XDELEX, XACKDEL, and XREADGROUP with CLAIM.

The Redis of these tests does not have them. The expected replies are those of the published documentation.
"""

from typing import Any

import pytest

from ironkv.state.tables import encoding_limits
from ironkv.state.tables.encoding_limits import EncodingLimits
from ironkv.state.types.streams import Stream
from tests.state.commands.local import Local


@pytest.fixture
def local() -> Local:
    """Return a stream with five entries. Group g has read four and acknowledged two; h has read three."""
    local = Local(now_ms=1_000)
    for n in range(1, 6):
        local.do(f"XADD s {n}-0 f v{n}")
    for line in (
        "XGROUP CREATE s g 0", "XGROUP CREATE s h 0", "XREADGROUP GROUP g c COUNT 4 STREAMS s >",
        "XREADGROUP GROUP h c COUNT 3 STREAMS s >", "XACK s g 1-0 2-0", "XACK s h 2-0",
    ):  # fmt: skip
        local.do(line)
    return local


def ids(local: Local) -> list[int]:
    return [int(each[0].split(b"-")[0]) for each in local.do("XRANGE s - +")]


def pending(local: Local, group: str) -> list[int]:
    return [int(each[0].split(b"-")[0]) for each in local.do(f"XPENDING s {group} - + 9")]


@pytest.mark.parametrize(
    ("references", "reply", "left", "of_g", "of_h"),
    [
        ("", [1, 1, 1, 1, -1], [5], [3, 4], [1, 3]),
        ("KEEPREF", [1, 1, 1, 1, -1], [5], [3, 4], [1, 3]),
        ("DELREF", [1, 1, 1, 1, -1], [5], [], []),
        ("ACKED", [2, 1, 2, 2, 2], [1, 3, 4, 5], [3, 4], [1, 3]),
    ],
)
def test_xdelex_deletes_as_the_groups_allow(
    local: Local, references: str, reply: list[int], left: list[int], of_g: list[int], of_h: list[int]
) -> None:
    assert local.do(f"XDELEX s {references} IDS 5 1-0 2-0 3-0 4-0 9-0") == reply
    assert (ids(local), pending(local, "g"), pending(local, "h")) == (left, of_g, of_h)


def test_delref_also_removes_references_to_deleted_entries(local: Local) -> None:
    local.do("XDEL s 3-0")
    assert local.do("XDELEX s DELREF IDS 1 3-0") == [-1]
    assert (pending(local, "g"), pending(local, "h")) == ([4], [1])


@pytest.mark.parametrize(
    ("references", "reply", "left", "of_h"),
    [
        ("KEEPREF", [-1, 1, 1, -1], [1, 2, 5], [1, 3]),
        ("DELREF", [-1, 1, 1, -1], [1, 2, 5], [1]),
        ("ACKED", [-1, 2, 2, -1], [1, 2, 3, 4, 5], [1, 3]),
    ],
)
def test_xackdel_acknowledges_and_deletes(
    local: Local, references: str, reply: list[int], left: list[int], of_h: list[int]
) -> None:
    assert local.do(f"XACKDEL s g {references} IDS 4 1-0 3-0 4-0 5-0") == reply
    assert (ids(local), pending(local, "g"), pending(local, "h")) == (left, [], of_h)


def test_the_last_group_that_acknowledges_deletes(local: Local) -> None:
    assert local.do("XACKDEL s g ACKED IDS 1 3-0") == [2]
    assert local.do("XACKDEL s h ACKED IDS 1 3-0") == [1]
    assert ids(local) == [1, 2, 4, 5]


def test_missing_keys_and_groups_have_no_entries(local: Local) -> None:
    assert local.do("XDELEX none IDS 2 1-0 2-0") == [-1, -1]
    assert local.do("XACKDEL none g IDS 1 1-0") == local.do("XACKDEL s none IDS 1 1-0") == [-1]


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("IDS x 1-0", "Number of IDs must be a positive integer"),
        ("IDS 0 1-0", "Number of IDs must be a positive integer"),
        ("IDS 3 1-1 2-2", "The `numids` parameter must match the number of arguments"),
        ("IDS 1 1-1 2-2", "syntax error"),
        ("KEEPREF DELREF IDS 1 1-1", "syntax error"),
        ("IDS 1 x", "Invalid stream ID specified as stream command argument"),
    ],
)
def test_faults_in_the_options(local: Local, options: str, error: str) -> None:
    for line in (f"XDELEX s {options}", f"XACKDEL s g {options}"):
        assert str(local.do(line)) == f"ERR {error}"


@pytest.mark.parametrize(
    ("line", "removed", "left", "of_h"),
    [
        ("XTRIM s MAXLEN 1 DELREF", 4, [5], []),
        ("XTRIM s DELREF MINID 3", 2, [3, 4, 5], [3]),
        ("XTRIM s MAXLEN = 1 ACKED", 1, [1, 3, 4, 5], [1, 3]),
        ("XTRIM s MINID 5 ACKED", 1, [1, 3, 4, 5], [1, 3]),
        ("XTRIM s MINID 2 ACKED", 0, [1, 2, 3, 4, 5], [1, 3]),
        ("XTRIM s MAXLEN 1 KEEPREF", 4, [5], [1, 3]),
    ],
)
def test_xtrim_skips_what_acked_protects(
    local: Local, line: str, removed: int, left: list[int], of_h: list[int]
) -> None:
    assert local.do(line) == removed
    assert (ids(local), pending(local, "h")) == (left, of_h)


def test_xadd_keeps_entries_that_no_group_has_read() -> None:
    local = Local(now_ms=1_000)
    for n in range(1, 6):
        local.do(f"XADD s {n}-0 f v")
    local.do("XGROUP CREATE s g 0")
    local.do("XADD s MAXLEN = 1 ACKED 6-0 f v")
    assert len(ids(local)) == 6
    local.do("XREADGROUP GROUP g c COUNT 1 STREAMS s >")
    local.do("XACK s g 1-0")
    local.do("XADD s ACKED MAXLEN = 1 7-0 f v")
    assert ids(local) == [2, 3, 4, 5, 6, 7]
    assert str(local.do("XADD s ACKED DELREF * f v")).startswith("ERR Invalid stream ID")


def test_rough_trims_with_references_do_not_stop_at_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encoding_limits, "active", EncodingLimits(stream_entries=3))
    counts = []
    for references in ("KEEPREF", "DELREF", "ACKED"):
        local = Local(now_ms=1_000)
        for n in range(1, 12):
            local.do(f"XADD s {n}-0 f v")
        for line in ("XGROUP CREATE s g 0", "XREADGROUP GROUP g c NOACK STREAMS s >"):
            local.do(line)
        counts.append([local.do(f"XTRIM s MAXLEN ~ {keep} {references}") for keep in (9, 4, 4)])
    assert counts == [[0, 6, 0], [2, 5, 0], [2, 5, 0]]


def test_trims_do_not_count_as_deletions(local: Local) -> None:
    """As in Redis, also if ACKED leaves a gap."""
    local.do("XTRIM s MAXLEN 1 ACKED")
    stream = local.db.find(b"s")
    assert type(stream) is Stream
    assert stream.max_deleted == 0


# -- XREADGROUP with CLAIM


def claimed(reply: Any) -> list[list[Any]]:
    ((_, entries),) = reply
    return [[int(id_.split(b"-")[0]), *rest] for id_, _, *rest in entries]


def test_claim_returns_idle_entries_first_then_new_ones(local: Local) -> None:
    local.now_ms = 1_500
    local.do("XCLAIM s g c 0 4-0 IDLE 900 JUSTID")
    assert claimed(local.do("XREADGROUP GROUP g d CLAIM 500 STREAMS s >")) == [
        [4, 900, 1], [3, 500, 1], [5, 0, 0],
    ]  # fmt: skip
    assert [each[1:] for each in local.do("XPENDING s g - + 9")] == [[b"d", 0, 2], [b"d", 0, 2], [b"d", 0, 1]]


def test_count_limits_idle_and_new_entries_together(local: Local) -> None:
    assert claimed(local.do("XREADGROUP GROUP g d CLAIM 0 COUNT 1 STREAMS s >")) == [[3, 0, 1]]
    assert claimed(local.do("XREADGROUP GROUP g d CLAIM 0 COUNT 3 STREAMS s >")) == [
        [3, 0, 2], [4, 0, 1], [5, 0, 0],
    ]  # fmt: skip


def test_claim_ignores_young_and_deleted_entries(local: Local) -> None:
    local.do("XDEL s 3-0 5-0")
    assert local.ask(b"XREADGROUP GROUP g d CLAIM 1 STREAMS s >".split()) == b"*-1\r\n"
    assert claimed(local.do("XREADGROUP GROUP g d CLAIM 0 STREAMS s >")) == [[4, 0, 1]]


def test_noack_does_not_apply_to_claimed_entries(local: Local) -> None:
    assert len(claimed(local.do("XREADGROUP GROUP g d NOACK CLAIM 0 STREAMS s >"))) == 3
    assert pending(local, "g") == [3, 4]


def test_claim_has_no_effect_on_a_consumers_history(local: Local) -> None:
    ((_, entries),) = local.do("XREADGROUP GROUP g d CLAIM 0 STREAMS s 0")
    assert entries == []


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("XREADGROUP GROUP g c CLAIM x STREAMS s >", "min-idle-time is not an integer or out of range"),
        ("XREADGROUP GROUP g c CLAIM -1 STREAMS s >", "min-idle-time must be a positive integer"),
        ("XREAD CLAIM 1 STREAMS s 0", "The CLAIM option is only supported by XREADGROUP. You called XREAD "
                                      "instead."),
        ("XREADGROUP GROUP g CLAIM 1 c STREAMS s >", "syntax error"),
    ],
)  # fmt: skip
def test_faults_in_claim(local: Local, line: str, error: str) -> None:
    assert str(local.do(line)) == f"ERR {error}"


def test_xread_with_plus_returns_the_last_entry(local: Local) -> None:
    assert local.do("XREAD STREAMS s +") == [[b"s", [[b"5-0", [b"f", b"v5"]]]]]
    assert local.ask(b"XREAD STREAMS none +".split()) == b"*-1\r\n"
    assert "The + ID is meaningless" in str(local.do("XREADGROUP GROUP g c STREAMS s +"))
