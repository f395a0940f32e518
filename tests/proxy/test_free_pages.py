"""A proxy returns the memory of large requests to the system."""

import mmap
import platform
from pathlib import Path

import pytest
import redis

from ironkv.testing import Cluster, wait_for

MB = 1 << 20


def own_bytes(pid: int) -> int:
    """Return the resident memory of a process, without mapped files."""
    _, resident, of_files, *_ = map(int, Path(f"/proc/{pid}/statm").read_text().split())
    return (resident - of_files) * mmap.PAGESIZE


@pytest.mark.system
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_large_requests_leave_no_memory_behind() -> None:
    with Cluster(1) as cluster, redis.Redis.from_url(cluster.proxy().url) as client:
        pid = cluster.proxy().child.pid
        assert client.ping()
        before = own_bytes(pid)
        for size in (30 * MB, 12 * MB):  # the first teaches glibc to keep the memory of the second
            assert not client.exists(b"k" * size)
        assert client.ping()
        wait_for(lambda: own_bytes(pid) - before < 6 * MB, "the proxy has returned the memory")
