"""The splitter finds the same replies however the bytes are divided."""

from __future__ import annotations

from ironkv.proxy.splitter import Splitter

REPLIES = [
    b"+OK\r\n", b"$-1\r\n", b"*-1\r\n", b"*0\r\n", b"$0\r\n\r\n", b"$6\r\n\r\n*2\r\n\r\n", b"_\r\n",
    b",1.5\r\n", b"*2\r\n*1\r\n:1\r\n$1\r\n\n\r\n", b"%1\r\n*1\r\n#t\r\n~1\r\n=5\r\ntxt:a\r\n",
    b"-ERR no\r\n", b">2\r\n+a\r\n_\r\n", b"|1\r\n+a\r\n+b\r\n:7\r\n",
]  # fmt: skip
STREAM = b"".join(REPLIES)


def test_any_division() -> None:
    for size in range(1, len(STREAM) + 1):
        splitter = Splitter()
        chunks = (STREAM[at : at + size] for at in range(0, len(STREAM), size))
        assert [reply for chunk in chunks for reply in splitter.feed(chunk)] == REPLIES
        assert not splitter.is_inside


def test_only_whole_plain_replies_are_counted() -> None:
    splitter = Splitter()
    for first in range(9):
        ends = {len(b"".join(REPLIES[first:last])): last - first for last in range(first + 1, 10)}
        data = b"".join(REPLIES[first:9])
        for size in range(1, len(data) + 1):
            assert splitter.count(data[:size]) == ends.get(size, 0)
    assert splitter.count(b":1\r\n-ERR no\r\n") == splitter.count(b":1\r\n>1\r\n:1\r\n") == 0
