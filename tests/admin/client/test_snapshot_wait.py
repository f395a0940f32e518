"""A tool waits for a snapshot as long as the node reports progress."""

from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from ironkv.admin.client import snapshot_wait
from ironkv.admin.client.connection import Client, Reply

HOUR_S = 3_600


class SlowNode:
    """Node whose snapshot takes an hour of virtual time."""

    def __init__(self, *, stalls_at_s: int = HOUR_S, allows_info: bool = True) -> None:
        self.now_s = 0
        self.shares: list[float] = []
        self._stalls_at_s = stalls_at_s
        self._allows_info = allows_info

    def _info(self, maximum: int) -> bytes:
        if not self._allows_info:
            return b"-NOPERM no\r\n"
        steps = min(self.now_s, self._stalls_at_s)
        text = b"ironkv_snapshot_steps:%d\r\ncurrent_fork_perc:%d" % (steps, 100 * steps // HOUR_S)
        return b"$%d\r\n%b\r\n" % (len(text), text)

    def _snapshot(self, maximum: int) -> bytes:
        self.now_s += 100
        if self.now_s < HOUR_S:
            raise TimeoutError
        return b"+OK\r\n"

    def save(self) -> Reply:
        node: Any = SimpleNamespace(connect=lambda: Client("", 0, connected=mock.Mock(recv=self._info)))
        client = Client("", 0, connected=mock.Mock(recv=self._snapshot))
        virtual = SimpleNamespace(monotonic=lambda: self.now_s)
        with (
            mock.patch.object(snapshot_wait, "time", virtual),
            mock.patch("ironkv.admin.client.connection.time", virtual),
        ):
            return snapshot_wait.SnapshotWait(node, self.shares.append).call(client, "SAVE")


def test_a_slow_snapshot_is_awaited_and_shown() -> None:
    node = SlowNode()
    assert node.save() == "OK"
    assert node.shares[0] < 0.1 < 0.9 < node.shares[-1]


@pytest.mark.parametrize("stalls_at_s", [500, 2_500])
def test_a_stalled_snapshot_is_given_up(stalls_at_s: int) -> None:
    node = SlowNode(stalls_at_s=stalls_at_s)
    with pytest.raises(TimeoutError, match="no progress for 600 s"):
        node.save()
    assert node.now_s == stalls_at_s + 700


def test_a_user_without_info_learns_what_is_missing() -> None:
    with pytest.raises(TimeoutError, match=r"permission \+info"):
        SlowNode(allows_info=False).save()
