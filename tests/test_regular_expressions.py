"""The package's regular expressions take linear time."""

import time

import pytest

from ironkv.errors import CommandError
from tests.state.commands.local import Local


@pytest.mark.speed
def test_long_number_with_a_wrong_end_is_refused_quickly() -> None:
    """A score may come from a stranger. A pattern that backtracks would need seconds for these."""
    local = Local()
    began_s = time.thread_time()
    for _ in range(10):
        assert isinstance(local.do(f"ZADD z {'1' * 5_000}x member"), CommandError)
    assert time.thread_time() - began_s < 0.2
