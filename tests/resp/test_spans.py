"""The splitter finds the same replies however the bytes are divided."""

from itertools import product

import pytest

from ironkv.resp.spans import ReplySplitter, items_of, split_counted
from tests.support.resp_replies import REPLIES

STREAM = b"".join(REPLIES)


def test_any_division() -> None:
    for size in range(1, len(STREAM) + 1):
        splitter = ReplySplitter()
        chunks = (STREAM[at : at + size] for at in range(0, len(STREAM), size))
        assert [reply for chunk in chunks for reply in splitter.split(chunk)] == REPLIES
        assert not splitter.is_inside


def test_a_known_number_of_replies_is_cut_only_between_them() -> None:
    like_replies = [b"$1\r\nx\r\n", b"$3\r\n+OK\r\n", b"$5\r\nx\r\n$1\r\n", b"$2\r\nx\r\r\n", b"(1\r\n"]
    for count in (1, 2, 3):
        for replies in product([*REPLIES, *like_replies], repeat=count):
            assert split_counted(b"".join(replies), count) == [*replies]


def test_items_of_an_array() -> None:
    array = b"*%d\r\n%b" % (len(REPLIES), STREAM)
    assert items_of(array) == REPLIES
    assert items_of(b"*-1\r\n") == []
    with pytest.raises(ValueError, match="incomplete"):
        items_of(array[:-1])


def test_unusual_lines_and_empty_chunks() -> None:
    """These lengths and numbers are not in the table of usual lines."""
    replies = [b"$2000\r\n%b\r\n" % (b"*1\r\n" * 500), b":123456\r\n", b"*1100\r\n" + b":5000\r\n" * 1100]
    stream = b"".join(replies)
    for size in (1, 3, 7, 2009, len(stream)):
        splitter = ReplySplitter()
        found = []
        for at in range(0, len(stream), size):
            found += splitter.split(stream[at : at + size])
            assert splitter.split(b"") == []
            assert splitter.is_inside == (sum(map(len, found)) < min(at + size, len(stream)))
        assert found == replies


@pytest.mark.parametrize("length", [b"x", b"%d" % (2**63 - 3), b"9" * 30])
def test_a_bad_length_is_a_value_error(length: bytes) -> None:
    with pytest.raises(ValueError, match=r"invalid literal|too large"):
        ReplySplitter().split(b"+OK\r\n$%b\r\nabc" % length)
