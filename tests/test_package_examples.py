"""The examples in the docstrings of the packages that work without the rest of IronKV."""

import doctest
from types import ModuleType

import pytest

import ironkv.raft
import ironkv.storage


@pytest.mark.parametrize("package", [ironkv.raft, ironkv.storage], ids=lambda package: package.__name__)
def test_example_runs_as_shown(package: ModuleType) -> None:
    failed, attempted = doctest.testmod(package, globs={})
    assert attempted > 0
    assert failed == 0
