"""A full cache of version 0.7.0, whose `maxmemory` included the empty process, is upgraded in a container."""

from __future__ import annotations

import os
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from ironkv.admin.client.connection import Client
from ironkv.testing import TIMEOUT, Cluster, wait_for
from tests.cluster.test_eviction import excess, facts
from tests.long_run import containers
from tests.upgrade import environment_of

MEASURING_COMMIT: Final = "9606b18a95d6f61683965177a4c3b82d9869da50"
"""Version 0.7.0, the last one that compared `maxmemory` with the measured process."""
MB: Final = 1 << 20
VALUE_BYTES: Final = 4_000


def replace_all_keys(client: Client, prefix: str) -> None:
    for first in range(0, 300 * MB // VALUE_BYTES, 100):
        writes = [["SET", f"{prefix}:{n}", os.urandom(VALUE_BYTES)] for n in range(first, first + 100)]
        assert client.pipeline(writes) == ["OK"] * 100


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("limits", "limit_mb"), [({}, 192), ({"maxmemory": "256mb"}, 248)], ids=["default", "explicit"]
)
def test_a_full_cache_keeps_a_limit_and_evicts_only_the_excess(
    tmp_path: Path, limits: dict[str, str], limit_mb: int
) -> None:
    former = environment_of(MEASURING_COMMIT, tmp_path)
    cluster = Cluster(1, parent=tmp_path, settings={"limits": {"maxmemory_policy": "allkeys-lru", **limits}})
    (node,) = cluster.nodes
    with ExitStack() as stack:
        try:
            inside = stack.enter_context(containers.control_group(node.id, 512))
        except containers.NoContainer as error:
            cluster.close()
            pytest.skip(str(error))
        present = (*inside, sys.executable, "-m", "ironkv")
        node.command = (*inside, "env", f"PYTHONPATH={former['PYTHONPATH']}", sys.executable, "-Pm", "ironkv")
        stack.enter_context(cluster)
        with cluster.wait_for_leader().connect(TIMEOUT) as client:
            assert "used_memory_dataset" not in facts(client)
            replace_all_keys(client, "old")
            keys = int(client.call("DBSIZE"))  # type: ignore[call-overload]
        node.stop()
        node.command = present
        node.start()
        with cluster.wait_for_leader().connect(TIMEOUT) as client:
            assert int(facts(client)["maxmemory"]) == limit_mb * MB
            wait_for(lambda: excess(client) <= 0, "the excess is evicted")
            kept = int(client.call("DBSIZE"))  # type: ignore[call-overload]
            assert kept > 0.99 * keys or excess(client) > -2 * VALUE_BYTES
            # How many keys 0.7.0 held depends on the size of its empty process, and so on the interpreter.
            assert kept > 0.9 * min(keys, limit_mb * MB / VALUE_BYTES)
            replace_all_keys(client, "new")
        assert node.process() is not None
