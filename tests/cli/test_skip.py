"""`ironkv skip`: all replicas skip one entry that none of them can apply, and no other entry."""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path

import msgpack
import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.offline import key_listing, skip
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.errors import Fault
from ironkv.raft.messages import Entry, EntryKind, Persist, WriteId
from ironkv.state.machine import entry_codec
from ironkv.storage.codec import checksum_of
from ironkv.testing import Cluster, wait_for
from tests.cli.conftest import STAMP_MS, Builder

POISON = msgpack.packb((99, STAMP_MS, [[b"SET", b"of", b"the future"]]))
"""Batch with a format version that does not exist."""


def append(builder: Builder, data: bytes) -> Entry:
    builder.index += 1
    entry = Entry(builder.index, 1, EntryKind.BATCH, data)
    builder.journal.write(Persist(WriteId(1, 1, entry.index), 1, "n1", entry.index - 1, (entry,)))
    return entry


@pytest.fixture
def builder(tmp_path: Path) -> Builder:
    made = Builder(tmp_path / "n1", members=("n1", "n2", "n3"))
    for number in range(5):
        made.write(f"SET key{number} value")
    return made


def arguments(path: Path, entry: Entry) -> list[str]:
    return [
        str(path), "--index", str(entry.index), "--term", str(entry.term), "--checksum", checksum_of(entry)
    ]  # fmt: skip


def held(path: Path) -> dict[bytes, object]:
    with OfflineNode(path) as node:
        return {key.name: key.value for key in key_listing.keys(node.state(node.last).keyspace)}


def test_failing_entry_is_shown_and_skipped(builder: Builder, capsys: pytest.CaptureFixture[str]) -> None:
    poison = append(builder, POISON)
    builder.write("SET later 1", commit=False)
    builder.write("SET latest 2", commit=False)
    assert main(["skip", str(builder.path)]) == 69, "in use"
    builder.crash()
    path = builder.path
    assert main(["skip", str(path)]) == 1
    shown = capsys.readouterr().out
    assert "entry 6 of term 1 cannot be applied" in shown
    assert "batch format 99" in shown
    assert "the future" in shown
    (command,) = re.findall(r"ironkv skip (.* --checksum \w+)", shown)
    assert shlex.split(command) == arguments(path, poison)

    assert main(["skip", *shlex.split(command)]) == 0
    assert held(path) == {**{b"key%d" % n: b"value" for n in range(5)}, b"later": b"1", b"latest": b"2"}
    assert main(["skip", *shlex.split(command)]) == 0, "it may be repeated"
    assert main(["skip", str(path)]) == 0
    capsys.readouterr()
    assert main(["verify", str(path)]) == 0, "the chain of checksums is whole"
    assert f"entry 6 was skipped by ironkv skip (checksum {checksum_of(poison)})" in capsys.readouterr().out
    assert main(["dump", str(path), "--log", "--from", "6", "--to", "6"]) == 0
    assert f'NOOP "skipped {checksum_of(poison)}"' in capsys.readouterr().out


def test_other_entries_are_not_skipped_without_force(
    builder: Builder, capsys: pytest.CaptureFixture[str]
) -> None:
    poison = append(builder, POISON)
    builder.write("SET later 1", commit=False)
    builder.crash()
    path = builder.path
    with OfflineNode(path) as node:
        good = next(node.entries(3, 3))
    for wrong, why in (
        ([*arguments(path, poison)[:-1], "00000000"], "another entry 6: of term 1, with checksum"),
        ([*arguments(path, poison)[:4], "2", "--checksum", checksum_of(poison)], "another entry 6"),
        (arguments(path, good), "entry 6 fails first"),
    ):
        assert main(["skip", *wrong]) == 1
        assert why in " ".join(capsys.readouterr().err.split())
    assert main(["skip", str(path), "--index", "6"]) == 64
    assert main(["skip", *arguments(path, good), "--force"]) == 0
    assert main(["skip", *arguments(path, poison)]) == 0
    assert sorted(held(path)) == [b"key0", b"key1", b"key3", b"key4", b"later"]


def test_applied_entry_is_not_skipped_and_missing_entry_needs_no_skip(
    builder: Builder, capsys: pytest.CaptureFixture[str]
) -> None:
    assert builder.disk.snapshot()
    builder.crash()
    with OfflineNode(builder.path) as node:
        covered = next(node.entries(4, 4))
    assert main(["skip", *arguments(builder.path, covered)]) == 1
    assert "Do not skip it on any node" in " ".join(capsys.readouterr().err.split())
    assert main(["skip", *arguments(builder.path, Entry(9, 1, EntryKind.BATCH, b""))]) == 0
    assert "it will receive the no-op" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("work", "why"), [("os.kill(os.getpid(), 9)", "SIGKILL"), ("time.sleep(99)", "longer than 1 s")]
)
def test_entry_that_kills_or_blocks_the_process_is_found(
    builder: Builder, monkeypatch: pytest.MonkeyPatch, work: str, why: str
) -> None:
    builder.write("SET later 1", commit=False)
    builder.crash()
    decode = entry_codec.decode_all

    def poisoned(data: bytes) -> object:
        if b"key3" in data:
            exec(f"import os, time; {work}")
        return decode(data)

    monkeypatch.setattr(entry_codec, "decode_all", poisoned)
    failure = skip.first_failure(builder.path, 1.0)
    assert failure is not None
    assert failure.index == 4
    assert why in failure.why


def test_damaged_directory_is_an_error_and_not_a_failing_entry(builder: Builder) -> None:
    builder.crash()
    (builder.path / "identity").write_text("{}")
    with pytest.raises(Fault, match="not an identity file of an IronKV node"):
        skip.first_failure(builder.path, 1.0)


@pytest.mark.slow
def test_cluster_runs_again_after_all_nodes_skip_the_entry(tmp_path: Path) -> None:
    """The test follows docs/guides/repair.md, with the command that the nodes' logs show."""
    with Cluster(parent=tmp_path) as cluster:
        cluster.write("SET", "before", "1")
        cluster.wait_until_level()
        cluster.kill_all()  # an orderly stop hands over the leadership, and not all nodes get that entry
        last = 0
        term = 0
        for node in cluster.nodes:
            with OfflineNode(node.data_dir) as stopped:
                last, term = max((last, term), (stopped.journal.last_index, stopped.journal.term_now))
        for node in cluster.nodes:
            with OfflineNode(node.data_dir, writable=True) as stopped:
                journal = stopped.journal
                assert journal.last_index == last
                entry = Entry(last + 1, term, EntryKind.BATCH, POISON)
                journal.write(Persist(WriteId(1, term, last + 1), term, None, last, (entry,)))
        for node in cluster.nodes:
            node.start()

        def two_stopped() -> bool:
            return sum(node.process() is None for node in cluster.nodes) >= 2

        wait_for(two_stopped, "the entry stops the majority", 30)
        for node in cluster.nodes:
            node.stop()
        named = [re.findall(r"ironkv skip (.*)", node.log_tail()) for node in cluster.nodes]
        (command,) = next(each for each in named if each)
        _, *entry_given = shlex.split(command)
        for node in cluster.nodes:
            assert main(["skip", str(node.data_dir), *entry_given]) == 0
        cluster.start()
        cluster.write("SET", "after", "2")
        cluster.wait_until_level()
        for node in cluster.nodes:
            with node.connect() as client:
                assert client.call("MGET", "before", "after", "of") == [b"1", b"2", None]
        cluster.stop()
        assert main(["verify", *(str(node.data_dir) for node in cluster.nodes)]) == 0


def test_json_output_names_the_entry(builder: Builder, capsys: pytest.CaptureFixture[str]) -> None:
    poison = append(builder, POISON)
    builder.crash()
    assert main(["skip", str(builder.path), "--json"]) == 1
    found = json.loads(capsys.readouterr().out)["found"]
    assert (found["index"], found["term"], found["checksum"]) == (6, 1, checksum_of(poison))
