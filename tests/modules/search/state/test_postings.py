"""The inverted index of one field."""

from pyroaring import BitMap

from ironkv.modules.search.state.postings import Postings


def test_a_term_that_is_left_in_one_document_takes_no_more_memory_than_before() -> None:
    """Overwrites would otherwise grow an index, and make a full cache evict keys."""
    postings = Postings()
    postings.grow(2)
    postings.add(0, [b"red"] * 6)
    alone = postings.size_bytes
    postings.add(1, [b"red"] * 9)
    postings.remove(1)
    assert postings.size_bytes == alone
    assert [*postings.occurrences([b"red"], BitMap([0, 1]))] == [((0,), 6)]
