"""Asynchronous journal writes: durable, in order, and replaced by the thread where they are not possible."""

import asyncio
import errno
import os
from pathlib import Path

import pytest

from ironkv.errors import FatalError
from ironkv.raft.messages import Entry, EntryKind, Persist, WriteId
from ironkv.storage import journal as journal_module
from ironkv.storage.async_write import AsyncWriter
from ironkv.storage.journal import Journal
from ironkv.storage.journal_writer import JournalWriter

MAP = 64 << 20


def persist(index: int, size: int = 100, term: int = 1) -> Persist:
    entry = Entry(index, term, EntryKind.BATCH, b"%d " % index * (size // 4))
    return Persist(WriteId(index, term, index), term, "node1", index - 1, (entry,))


def begin(writer: JournalWriter, order: Persist) -> asyncio.Future[BaseException | None]:
    """Begin a write, and return a future for the error with which `done` is called.

    The journal's thread may do any write. A plain `set_result` in that thread would not wake the event loop.
    """
    loop = asyncio.get_running_loop()
    ended: asyncio.Future[BaseException | None] = loop.create_future()
    writer.write(order, lambda error: loop.call_soon_threadsafe(ended.set_result, error) and None)
    return ended


async def write(writer: JournalWriter, order: Persist) -> BaseException | None:
    """Write, and return the error with which `done` was called."""
    return await asyncio.wait_for(begin(writer, order), 20)


def opened(path: Path) -> tuple[Journal, JournalWriter]:
    path.mkdir(exist_ok=True)
    journal = Journal(path, MAP, write_ahead=True)
    writer = JournalWriter(journal, pytest.fail)
    writer.attach_loop(asyncio.get_running_loop())
    return journal, writer


def test_pages_are_on_the_disk_when_the_eventfd_is_readable(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(bytes(16 << 10))
    writer = AsyncWriter(tmp_path / "file", 8 << 10)
    writer.buffer[:4096] = b"a" * 4096
    for at in (4 << 10, 8 << 10):
        writer.start(4096, at)
        assert writer.end() == 4096
    writer.close()
    assert (tmp_path / "file").read_bytes() == bytes(4096) + b"a" * 8192 + bytes(4096)


def test_small_writes_are_asynchronous_and_survive(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    started = 0

    async def run() -> None:
        nonlocal started
        journal, writer = opened(tmp_path / "journal")
        start = AsyncWriter.start

        def counted(self: AsyncWriter, size: int, at: int) -> None:
            nonlocal started
            started += 1
            start(self, size, at)

        monkeypatch.setattr(AsyncWriter, "start", counted)
        for index in range(1, 401):  # large ones go to LMDB, and trims come in between
            assert await write(writer, persist(index, 60_000 if index % 50 == 0 else 3_000)) is None
            if index % 90 == 0:
                writer.trim_to(index - 10)
                await asyncio.sleep(0.03)
        writer.close()
        journal.close()

    asyncio.run(run())
    assert started > 300
    again = Journal(tmp_path / "journal", MAP, readonly=True)
    assert [entry for entry in again.replay() if entry.index > 350] == [
        persist(index, 60_000 if index % 50 == 0 else 3_000).entries[0] for index in range(351, 401)
    ]
    again.close()


def test_caller_waits_for_a_fast_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The caller then knows that the write is durable, and `done` is not called."""
    monkeypatch.setattr("ironkv.storage.async_write.WAIT_MS", 900)  # so that a busy disk counts as fast, too

    async def run() -> None:
        journal, writer = opened(tmp_path / "journal")
        assert await write(writer, persist(1)) is None
        waited = 0
        monkeypatch.setattr(JournalWriter, "UNWAITED", 0)  # this disk may be slow now and then
        for index in range(2, 102):
            ended = begin(writer, persist(index))
            if writer.has_written():
                assert journal.last_index == index
                waited += 1
                for _ in range(3):  # turns for a signal of the kernel, and for a call of `done`
                    await asyncio.sleep(0)
                assert not ended.done()
            else:
                assert await asyncio.wait_for(ended, 20) is None
        assert waited
        assert not writer.has_written()
        writer.close()
        journal.close()

    asyncio.run(run())


def test_caller_does_not_wait_for_a_slow_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    waits = 0

    def has_not_ended(self: AsyncWriter, *, wait: bool) -> bool:
        nonlocal waits
        waits += wait
        return not wait and has_ended(self, wait=False)

    async def run() -> None:
        journal, writer = opened(tmp_path / "journal")
        assert await write(writer, persist(1)) is None
        for index in range(2, 2 * JournalWriter.UNWAITED):
            ended = begin(writer, persist(index))
            assert not writer.has_written()
            assert await asyncio.wait_for(ended, 20) is None
        writer.close()
        journal.close()

    has_ended = AsyncWriter.has_ended
    monkeypatch.setattr(AsyncWriter, "has_ended", has_not_ended)
    asyncio.run(run())
    assert waits == 2


def test_late_signal_does_not_block_the_loop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel may signal the end of a write when the next one has begun. The disk may stall then."""

    async def run() -> None:
        journal, writer = opened(tmp_path / "journal")
        for index in (1, 2):
            assert await write(writer, persist(index)) is None
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[BaseException | None] = loop.create_future()
        with monkeypatch.context() as stalled:
            stalled.setattr(AsyncWriter, "has_ended", lambda self, wait: False)
            stalled.setattr(AsyncWriter, "end", lambda self: pytest.fail("the loop waits for the disk"))
            writer.write(persist(3), ended.set_result)
            assert writer._async is not None
            os.eventfd_write(writer._async.eventfd, 1)
            await asyncio.sleep(0.01)
            assert not ended.done()
        os.eventfd_write(writer._async.eventfd, 1)
        assert await asyncio.wait_for(ended, 20) is None
        writer.close()
        journal.close()

    asyncio.run(run())


@pytest.mark.parametrize("call", ["__init__", "start", "end"])
def test_thread_writes_where_the_system_has_no_asynchronous_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    def refuse(*args: object) -> None:
        raise OSError(errno.EINVAL, "not supported")

    async def run() -> None:
        journal, writer = opened(tmp_path / "journal")
        for index in range(1, 11):
            assert await write(writer, persist(index)) is None
        writer.close()
        assert journal.last_index == 10
        journal.close()

    monkeypatch.setattr(AsyncWriter, call, refuse)
    asyncio.run(run())


def test_failed_asynchronous_write_is_the_last(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(self: AsyncWriter) -> int:
        end(self)
        raise OSError(errno.EIO, "broken")

    async def run() -> None:
        journal, writer = opened(tmp_path / "journal")
        for index in (1, 2):
            assert await write(writer, persist(index)) is None
        monkeypatch.setattr(AsyncWriter, "end", fail)
        assert isinstance(await write(writer, persist(3)), FatalError)
        assert journal.last_index == 2
        monkeypatch.setattr(AsyncWriter, "end", end)
        assert isinstance(await write(writer, persist(3)), FatalError)
        writer.close()
        journal.close()

    end = AsyncWriter.end
    asyncio.run(run())


def test_thread_repeats_a_write_that_met_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    full = True

    def fail(self: AsyncWriter) -> int:
        nonlocal full
        written = end(self)
        if full:
            full = False
            raise OSError(errno.ENOSPC, "full")
        return written

    async def run() -> None:
        journal, writer = opened(tmp_path / "journal")
        assert await write(writer, persist(1)) is None
        monkeypatch.setattr(AsyncWriter, "end", fail)
        monkeypatch.setattr(journal_module, "is_full", lambda path: True)
        for index in range(2, 6):
            assert await write(writer, persist(index)) is None
        writer.close()
        journal.close()

    end = AsyncWriter.end
    asyncio.run(run())
    assert not full
    again = Journal(tmp_path / "journal", MAP, readonly=True)
    assert [entry.index for entry in again.replay()] == [1, 2, 3, 4, 5]
    again.close()


def test_writer_closes_after_the_write_in_progress(tmp_path: Path) -> None:
    reported: list[BaseException | None] = []

    async def run() -> None:
        journal, writer = opened(tmp_path / "journal")
        for index in (1, 2):
            assert await write(writer, persist(index)) is None
        writer.write(persist(3), reported.append)
        writer.close()
        assert (reported, journal.last_index) == ([None], 3)
        journal.close()

    asyncio.run(run())
