"""A separate uploader that is given the address of another cluster, such as a test restore."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.testing import Server
from tests.modules.archive.helpers import at_owner
from tests.support.archives import uploading, wait_until_uploaded
from tests.support.restores import histories_of, once, replace_data, restored, write

pytestmark = [pytest.mark.system, pytest.mark.extended]


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"file://{tmp_path}/archive"


@pytest.fixture
def servers(url: str, tmp_path: Path) -> Iterator[tuple[Server, Server]]:
    """Yield an archived server, and a test restore of it."""
    with Server(parent=tmp_path) as own, Server(parent=tmp_path) as trial:
        write(url, own, "old")
        replace_data(trial, url)
        at_owner(trial.access, "SET", "a", "trial")
        yield own, trial


def test_the_original_is_archived_although_a_test_restore_answers_first(
    servers: tuple[Server, Server], url: str, tmp_path: Path
) -> None:
    own, trial = servers
    at_owner(own.access, "SET", "a", "newest")
    once(url, trial, "--node", own.address)
    assert len(histories_of(url)) == 1
    assert restored(url, tmp_path / "restored") == b"newest"


@pytest.mark.slow
def test_the_uploader_returns_to_the_original(
    servers: tuple[Server, Server], url: str, tmp_path: Path
) -> None:
    own, trial = servers
    own.stop()
    with uploading(url, [own, trial], tmp_path / "log"):
        wait_until_uploaded(trial)
        own.start()
        at_owner(own.access, "SET", "a", "new")
        wait_until_uploaded(own)
    first = histories_of(url)[0]["history"]
    assert restored(url, tmp_path / "restored", "--history", first) == b"new"
