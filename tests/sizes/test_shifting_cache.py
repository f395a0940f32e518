"""A cache in containers of 512 MB refuses no write when the sizes of its values change, and change back."""

import random
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from ironkv.admin.client.connection import Client, info
from ironkv.testing import TIMEOUT, Cluster
from tests.long_run import containers

MB = 1 << 20
PHASE_BYTES = 350 * MB
"""Memory that the keys of one phase would take, which is enough to replace the whole cache."""
KEY_BYTES = 200


def write_phase(client: Client, prefix: int, sizes: tuple[int, int]) -> None:
    """Write new keys with values of these sizes, and use earlier ones, so that they leave in no order."""
    choose = random.Random(prefix)
    each = sum(sizes) // 2 + KEY_BYTES
    step = MB // each
    for count in range(step, PHASE_BYTES // each, step):
        writes = [["SET", f"{prefix}:{n}", "v" * choose.randint(*sizes)] for n in range(count - step, count)]
        used = [f"{prefix}:{choose.randrange(count)}" for _ in range(step // 5)]
        used += [f"0:{choose.randrange(2_000) * 500}" for _ in range(20)]  # these pin their pages
        assert set(map(str, client.pipeline([*writes, ["TOUCH", *used]])[:-1])) == {"OK"}
    assert int(info(client.call("INFO"))["used_memory"]) > 56 * MB, "the cache keeps its floor"


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("nodes", "limits", "small", "large"),
    [
        pytest.param(1, {}, (400, 400), (20_000, 20_000), id="one"),
        pytest.param(1, {"maxmemory": "435mb"}, (100, 300), (2_000, 8_000), id="high"),
        pytest.param(3, {}, (100, 300), (2_000, 8_000), id="three"),
    ],
)
def test_no_write_is_refused(
    tmp_path: Path, nodes: int, limits: dict[str, str], small: tuple[int, int], large: tuple[int, int]
) -> None:
    cluster = Cluster(
        nodes, parent=tmp_path, settings={"limits": {"maxmemory_policy": "allkeys-lru", **limits}}
    )
    with ExitStack() as stack:
        for node in cluster.nodes:
            try:
                inside = stack.enter_context(containers.control_group(node.id, 512))
            except containers.NoContainer as error:
                cluster.close()
                pytest.skip(str(error))
            node.command = (*inside, sys.executable, "-m", "ironkv")
        stack.enter_context(cluster)
        with cluster.wait_for_leader().connect(TIMEOUT) as client:
            for prefix, sizes in enumerate((small, large, small)):
                write_phase(client, prefix, sizes)
        for node in cluster.nodes:
            with node.connect() as client:
                assert client.call("PING") == "PONG"
