"""A chunk is passed on as it is only if it consists of whole replies, without errors or pushes."""

from ironkv.proxy.client.reply_counter import ReplyCounter
from tests.support.resp_replies import REPLIES


def test_only_whole_plain_replies_are_counted() -> None:
    counter = ReplyCounter()
    for first in range(9):
        ends = {len(b"".join(REPLIES[first:last])): last - first for last in range(first + 1, 10)}
        data = b"".join(REPLIES[first:9])
        for size in range(1, len(data) + 1):
            assert counter.count(data[:size]) == ends.get(size, 0)
    assert counter.count(b":1\r\n-ERR no\r\n") == counter.count(b":1\r\n>1\r\n:1\r\n") == 0
