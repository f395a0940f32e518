"""Real nodes that upload to an archive, and the catalog that results."""

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from ironkv.modules.archive.store.bucket import Bucket
from ironkv.modules.archive.store.catalog import Catalog
from ironkv.modules.archive.store.objects import Archive
from ironkv.testing import Node, wait_for
from tests.modules.archive.helpers import mark_of, start_uploader


@contextmanager
def uploading(url: str, nodes: Sequence[Node], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    uploader = start_uploader(url, nodes, log, "--interval=0.1")
    try:
        yield uploader
    finally:
        uploader.kill()
        uploader.wait()


def wait_until_uploaded(node: Node) -> None:
    def is_uploaded() -> bool:
        mark = mark_of(node)
        return mark.get("lag_seconds") == "0.0" and int(mark["uploaded_index"]) >= applied

    with node.connect() as client:
        applied = client.call("IRONKV", "ENTRIES", 1 << 40)[3]
    wait_for(is_uploaded, f"the writes of {node.address} are uploaded", 60)


def archiving(url: str, **more: object) -> dict[str, dict[str, object]]:
    return {"archive": {"url": url, "interval_ms": 50, **more}}


def now_ms(*leaders: Node) -> int:
    """Return a time that is after all earlier writes at these leaders, and before all later ones.

    The clock of this process would not do. A leader sets its own clock at its election, and on a busy machine
    that clock can be several milliseconds ahead.
    """

    def times_ms() -> Iterator[int]:
        for leader in leaders:
            with leader.connect() as client:
                seconds, microseconds = client.call("TIME")
            yield 1000 * int(seconds) + int(microseconds) // 1000

    now = max(times_ms()) + 1
    wait_for(lambda: min(times_ms()) > now, "all clocks have passed that time")
    return now


def catalog_of(url: str) -> Catalog:
    return Archive(Bucket(url)).catalog()
