"""Commands on large collections need neither one long call into C nor a list of all that they remove."""

import builtins
import sys
import tracemalloc
from types import FrameType
from typing import Any

import pytest

from ironkv.state.commands import ordering
from ironkv.state.types import lists
from tests.state.commands.local import Local


def peak_bytes(local: Local, request: str) -> int:
    tracemalloc.start()
    try:
        local.do(request)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.parametrize("option", ["ACKED", "DELREF"])
def test_trimming_a_stream_lists_the_ids_of_one_block_at_a_time(option: str) -> None:
    """Every node applies the trim, so all of them would run out of memory."""
    local = Local()
    for number in range(1, 10_001):
        local.do(f"XADD k {number}-0 a 1")
    assert peak_bytes(local, f"XTRIM k MAXLEN 5 {option}") < 150_000
    assert local.do("XLEN k") == 5


@pytest.mark.parametrize("kept", ["0 4", "-5 -1"])
def test_trimming_a_list_takes_few_elements_at_a_time(monkeypatch: pytest.MonkeyPatch, kept: str) -> None:
    monkeypatch.setattr(lists, "TRIM_STEP", 1_000, raising=False)
    local = Local()
    local.reply([b"RPUSH", b"k", *[b"%d" % number for number in range(50_000)]])
    expected = local.do(f"LRANGE k {kept}")
    assert peak_bytes(local, f"LTRIM k {kept}") < 100_000
    assert local.do("LRANGE k 0 -1") == expected


@pytest.mark.parametrize("request_", ["ZUNION 1 set", "ZINTER 1 set", "ZDIFF 1 set", "SORT_RO list"])
def test_no_call_sorts_all_elements(monkeypatch: pytest.MonkeyPatch, request_: str) -> None:
    """A leader sends no heartbeat during a call. Every fourth element is the lowest, to mislead a sample."""
    monkeypatch.setattr(ordering, "BUCKET", 64)
    local = Local()
    elements = [b"%d" % (number if number % 4 else 0) for number in range(4_000)]
    local.reply([b"SADD", b"set", *elements])
    local.reply([b"RPUSH", b"list", *elements])
    lengths = []
    plain = sorted

    def counting(items: Any, **options: Any) -> list[Any]:
        found = plain(items, **options)
        lengths.append(len(found))
        return found

    with monkeypatch.context() as patch:
        patch.setattr(builtins, "sorted", counting)
        local.do(request_)
    assert max(lengths) < 2_000


def test_union_of_sets_lets_signals_be_handled_between_members() -> None:
    """Python handles a signal only between lines of its own code."""
    local = Local()
    local.reply([b"SADD", b"k", *[b"m%d" % number for number in range(2_000)]])
    lines = 0

    def count(frame: FrameType, event: str, argument: object) -> Any:
        nonlocal lines
        lines += event == "line"
        return count

    before = sys.gettrace()
    sys.settrace(count)
    try:
        assert local.do("SUNIONCARD 1 k") == 2_000
    finally:
        sys.settrace(before)
    assert lines > 2_000
