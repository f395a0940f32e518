"""Huge pages: which memory is moved, and when."""

import ctypes
import mmap
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.features.memory import huge_pages
from ironkv.features.memory.huge_pages import (
    GROWTH_MIN,
    HUGE,
    STEP,
    HugePages,
    is_allowed,
    move_to_huge_pages,
    own_regions,
)
from ironkv.state.commands.admin.process_memory import process_memory


def region(first: int, size: int, resident: int, kind: str = "rw-p 00000000 00:00 0 ") -> str:
    """Return the part of `/proc/PID/smaps` for one range of addresses."""
    return (
        f"{first:x}-{first + size:x} {kind}\nSize: {size >> 10:>15} kB\nKernelPageSize:        4 kB\n"
        f"Rss: {resident >> 10:>16} kB\nPss: {resident >> 10:>16} kB\nVmFlags: rd wr mr mw me ac\n"
    )


def test_memory_is_moved_in_short_steps() -> None:
    size = 5 * STEP + 3 * HUGE
    found = list(own_regions(region(HUGE - 4096, size + 8192, size + 8192)))
    assert found[0][0] == HUGE
    assert found[-1][1] == HUGE + size
    assert [end for _, end in found[:-1]] == [begin for begin, _ in found[1:]]
    assert max(end - begin for begin, end in found) == STEP, "a killed process would end late"


def test_unused_and_foreign_memory_stays() -> None:
    size = 64 * HUGE
    text = (
        region(1 << 32, size, size * 3 // 4)  # the allocators have returned a quarter
        + region(2 << 32, size, size, "rw-p 00001000 08:01 1234 /usr/lib/libc.so.6")
        + region(3 << 32, size, size, "rw-s 00000000 00:01 99 /dev/zero (deleted)")
        + region(4 << 32, size, size, "rw-p 00000000 00:00 0                          [heap]")
    )
    assert {begin >> 32 for begin, _ in own_regions(text)} == {4}


def test_memory_is_moved_when_it_has_grown(monkeypatch: pytest.MonkeyPatch) -> None:
    moved: list[int] = []
    sizes = iter([100, 110, 100 + 16, 40, 40 + 17, 40 + 18])
    resident = [100 << 20]
    monkeypatch.setattr(huge_pages.process_memory, "resident_bytes", lambda: resident[0])
    monkeypatch.setattr(huge_pages, "is_allowed", lambda: True)
    monkeypatch.setattr(huge_pages, "move_to_huge_pages", lambda: moved.append(resident[0] >> 20))
    pages = HugePages()
    pages.check()
    thread = pages._thread
    assert thread is not None
    assert moved == [], "not at the start of the node"
    monkeypatch.delattr(threading.Thread, "start")  # on a full node, it might never return
    for megabytes in sizes:
        resident[0] = megabytes << 20
        pages.check()
        is_idle = threading.Event()
        thread.do(is_idle.set, lambda error: None)
        is_idle.wait()
    thread.close()
    assert moved == [100, 40 + 17], "not for a small growth"
    assert GROWTH_MIN == 16 << 20


def test_an_administrator_can_forbid_huge_pages(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(huge_pages, "THP", tmp_path)
    assert not is_allowed(), "this system has none"
    for text, allowed in (("always [madvise] never", True), ("always madvise [never]", False)):
        (tmp_path / "enabled").write_text(text)
        assert is_allowed() is allowed


@pytest.mark.extended
def test_moved_memory_keeps_its_contents() -> None:
    memory = mmap.mmap(-1, 4 * HUGE, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    data = bytes(range(256)) * (4 * HUGE // 256)
    memory.write(data)
    process_memory.bytes()
    measured = process_memory._measured_s
    move_to_huge_pages()
    assert memory[:] == data
    process_memory.bytes(share=1e-9)
    assert process_memory._measured_s > measured, "new resident pages do not count as used"


def test_returned_pages_are_not_taken_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Memory can be freed while it is moved. A huge page would make the returned parts resident again."""
    memory = mmap.mmap(-1, 4 * HUGE, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    first = -(-ctypes.addressof(ctypes.c_char.from_buffer(memory)) // HUGE) * HUGE

    def regions(_: str) -> Iterator[tuple[int, int]]:
        memory[:: HUGE // 2] = bytes(8)
        process_memory.return_pages()
        yield first, first + 3 * HUGE

    monkeypatch.setattr(huge_pages, "own_regions", regions)
    before = process_memory.resident_bytes()
    move_to_huge_pages()
    assert process_memory.resident_bytes() < before + HUGE
