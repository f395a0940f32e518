"""A node must be able to return the memory that it has freed. Each test needs a new process."""

import platform
import re
import subprocess
import sys
from pathlib import Path

import pytest

from ironkv.state.commands.admin import process_memory
from ironkv.testing import Cluster

pytestmark = [pytest.mark.system, pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")]

UNDER_ULIMIT = """
import resource
from ironkv.features.memory import allocator, machine_memory

resource.setrlimit(resource.RLIMIT_DATA, (512 << 20, 512 << 20))
allocator.configure_allocator()
before = machine_memory.below_limits()
bytes(8 << 20)  # once such a block is freed, glibc takes smaller ones from its heap
blocks = [bytes(1 << 20) for _ in range(100)]
del blocks[:-1]
print((before - machine_memory.below_limits()) >> 20)
"""
IN_A_THREAD = """
from concurrent.futures import ThreadPoolExecutor
from ironkv.features.memory import allocator
from ironkv.state.commands.admin.process_memory import process_memory

allocator.configure_allocator()
before = process_memory.own_bytes()
bytes(30 << 20)
ThreadPoolExecutor().submit(lambda: len(b"x" * (29 << 20))).result()
process_memory.return_pages()
print((process_memory.own_bytes() - before) >> 20)
"""


def megabytes_kept_by(program: str) -> int:
    return int(subprocess.check_output([sys.executable, "-c", program]))


def test_freed_blocks_no_longer_count_for_ulimit() -> None:
    assert megabytes_kept_by(UNDER_ULIMIT) < 10


def test_the_pages_that_a_thread_has_freed_are_returned() -> None:
    assert megabytes_kept_by(IN_A_THREAD) < 10


def test_no_thread_of_a_node_has_a_heap_of_its_own() -> None:
    """Such a heap reserves 64 MB of addresses, which are inaccessible until it needs them."""
    with Cluster(1) as cluster:
        cluster.write("SET", "key", "x" * 10_000)
        process = cluster.nodes[0].process()
        assert process is not None
        maps = Path(f"/proc/{process.pid}/maps").read_text()
    reserved = re.findall(r"^(\w+)-(\w+) ---p 0+ 00:00 0 *$", maps, re.MULTILINE)
    assert sum(int(end, 16) - int(begin, 16) for begin, end in reserved) < 32 << 20


@pytest.mark.parametrize("blind", ["", "_small", "_mallinfo"])
def test_allocator_that_reports_nothing_is_noticed(monkeypatch: pytest.MonkeyPatch, blind: str) -> None:
    """mimalloc replaces pymalloc, and jemalloc the C library's allocator."""
    allocators = process_memory._Allocators
    if blind == "_small":
        monkeypatch.setattr(allocators, "_small", lambda self: 0)
    elif blind:
        monkeypatch.setattr(allocators, "allocated", allocators._small)
    assert (process_memory._ProcessMemory()._allocators is None) == bool(blind)
