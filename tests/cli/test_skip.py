"""`ironkv skip`: all replicas skip one entry that none of them can apply, and no other entry."""

import json
import re
import shlex
import shutil
from pathlib import Path

import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.offline import skip
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.errors import FatalError
from ironkv.raft.messages import Entry, EntryKind, Persist, WriteId
from ironkv.state.machine import entry_codec
from ironkv.state.machine.receipts import SKIPPED_REPLY, after_skip
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.sessions import Ticket
from ironkv.storage.codec import checksum_of
from ironkv.storage.skips import FILE
from ironkv.testing import Cluster, Server, wait_for
from tests.cli.conftest import STAMP_MS, Builder
from tests.support.child_python import run_first_in_children
from tests.support.offline_tools import POISON, append, arguments, held

pytestmark = pytest.mark.system


@pytest.fixture
def builder(tmp_path: Path) -> Builder:
    made = Builder(tmp_path / "n1", members=("n1", "n2", "n3"))
    for number in range(5):
        made.write(f"SET key{number} value")
    return made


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
    assert "the command BROKEN" in shown
    assert "a bug" in shown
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
        ([*arguments(path, poison)[:-1], "00000000"], "different entry 6, with term 1 and checksum"),
        ([*arguments(path, poison)[:4], "2", "--checksum", checksum_of(poison)], "different entry 6"),
        (arguments(path, good), "entry 6 fails first"),
    ):
        assert main(["skip", *wrong]) == 1
        assert why in " ".join(capsys.readouterr().err.split())
    assert main(["skip", str(path), "--index", "6", "--term", "1"]) == 64
    assert main(["skip", *arguments(path, good), "--force"]) == 0
    assert main(["skip", *arguments(path, poison)]) == 0
    assert sorted(held(path)) == [b"key0", b"key1", b"key3", b"key4", b"later"]


def test_intact_entry_is_not_blamed_for_damage_behind_it(
    builder: Builder, capsys: pytest.CaptureFixture[str]
) -> None:
    builder.write("SET unlucky undamaged")
    builder.write("SET later 1")
    builder.crash()
    with OfflineNode(builder.path, writable=True) as node:
        (intact,) = node.entries(5, 5)
    file = builder.path / "journal" / "data.mdb"
    file.write_bytes(file.read_bytes().replace(b"undamaged", b"--damaged"))
    for words in ([str(builder.path)], arguments(builder.path, intact)):
        assert main(["skip", *words]) != 0
        printed = capsys.readouterr()
        assert not printed.out
        assert "entry 6 is damaged" in printed.err
    assert not (builder.path / FILE).exists()


def test_single_server_is_not_promised_a_repaired_entry(tmp_path: Path) -> None:
    single = Builder(tmp_path / "single", members=())
    single.write("SET key value")
    single.crash()
    assert main(["skip", *arguments(single.path, Entry(9, 1, EntryKind.BATCH, b""))]) == 1
    assert not (single.path / FILE).exists()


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
    assert "the node will receive the repaired entry" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("work", "why"), [("os.kill(os.getpid(), 9)", "SIGKILL"), ("time.sleep(99)", "longer than 1 s")]
)
def test_entry_that_kills_or_blocks_the_process_is_found(
    builder: Builder, monkeypatch: pytest.MonkeyPatch, work: str, why: str
) -> None:
    builder.write("SET later 1", commit=False)
    builder.crash()
    poisoned = f"""
import os, time
from ironkv.state.machine import entry_codec

def poisoned(data, decode=entry_codec.decode_all):
    if b"key3" in data:
        {work}
    return decode(data)

entry_codec.decode_all = poisoned
"""
    run_first_in_children(poisoned, monkeypatch, builder.path.parent)
    failure = skip.first_failure(builder.path, 1.0)
    assert failure is not None
    assert failure.index == 4
    assert why in failure.why


FAILING_FIND = """
from ironkv.state.keyspace.database import Database

def find_or_fail(db, key, *more, find=Database.find):
    if key == b"poison":
        raise MemoryError
    return find(db, key, *more)

Database.find = find_or_fail
"""


@pytest.mark.system
@pytest.mark.parametrize(
    ("item", "forms"),
    [
        ([b"LSET", b"poison", b"0", b"x"], [1]),
        ([b"EXEC", 0, [3, [b"SET", b"bad", b"1"], [b"LSET", b"poison", b"0", b"x"]]], [1]),
        ([b"EFFECTS", [3, [b"SET", b"bad", b"1"], [b"LSET", b"poison", b"0", b"x"]]], [b"+DONE\r\n"]),
    ],
    ids=["write", "transaction", "script"],
)
def test_one_item_is_skipped_equally_on_all_nodes_and_the_others_stay(
    builder: Builder,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    item: list[object],
    forms: list[object],
) -> None:
    with builder.machine.keyspace.tables.changing(Tables.sessions) as sessions:
        sessions.open(b"session", 1_000)
    assert builder.disk.snapshot()
    items = [[b"SET", b"before", b"1"], 3, item, 0, [b"INCR", b"after"]]
    receipts = [[b"session", lane, 1, b"default", 2, 0, each] for lane, each in enumerate(([0], forms, [2]))]
    entry = append(builder, entry_codec.encode(STAMP_MS + 9, items, receipts))
    builder.crash()
    paths = [builder.path, shutil.copytree(builder.path, builder.path.with_name("n2"))]
    run_first_in_children(FAILING_FIND, monkeypatch, builder.path.parent)

    assert main(["skip", str(builder.path)]) == 1
    shown = capsys.readouterr().out
    assert "item 2 of entry 6 of term 1 cannot be applied" in shown
    assert "item 2: db3 LSET poison 0 x" in shown
    assert "before" not in shown
    assert f"--checksum {checksum_of(entry)} --item 2" in shown
    for wrong, why in (("1", "item 2 of entry 6 fails first"), ("4", "has no item 4")):
        assert main(["skip", *arguments(builder.path, entry), "--item", wrong]) == 1
        assert why in " ".join(capsys.readouterr().err.split())

    repaired = []
    for path in [*paths, builder.path]:  # it may be repeated
        assert main(["skip", *arguments(path, entry), "--item", "2"]) == 0
        assert held(path).keys() == {b"before", b"after", *(b"key%d" % n for n in range(5))}
        with OfflineNode(path) as node:
            repaired += node.entries(6, 6)
            sessions = node.state(6).keyspace.tables.sessions
        kept = [sessions.newest(Ticket(b"session", lane, 1)).kept for lane in range(3)]
        assert kept == [[b"+OK\r\n"], [SKIPPED_REPLY if forms == [1] else None], [b":1\r\n"]]
    assert repaired[0] == repaired[1] == repaired[2]
    assert main(["verify", str(builder.path)]) == 0
    assert "item 2 of entry 6 was skipped" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("forms", "expected"),
    [
        ([b"a", 2, b"b", 4], [b"a", 2, None, 4]),
        ([b"a", 3, b"b", ~4], [b"a", SKIPPED_REPLY, None, ~4]),
        ([1, b"a", ~3], [1, b"a", SKIPPED_REPLY]),
        ([SKIPPED_REPLY, None, b"a"], [SKIPPED_REPLY, None, None]),
    ],
)
def test_a_receipt_keeps_no_reply_that_may_rest_on_the_skipped_item(
    forms: list[object], expected: list[object]
) -> None:
    head = [b"session", 0, 1, b"default", 2, 0]
    assert after_skip([*head, forms], 3) == [*head, expected]


HANG = """
from ironkv.node import stall_watch
from ironkv.state.keyspace.database import Database

def hang(*arguments):
    while True:
        pass

Database.set = hang
stall_watch.STALL_S = 1
stall_watch.TICK_S = 0.1
"""
"""Start-up code for a node in which a plain write never ends."""


@pytest.mark.system
def test_a_stalled_node_ends_on_sigterm_and_names_a_way_out(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Only the node hangs, and not a replay. That is also so if one of its observers is slow."""
    (tmp_path / "sitecustomize.py").write_text(HANG)
    with Server(parent=tmp_path, environment={"PYTHONPATH": str(tmp_path)}) as server:
        with server.connect() as client:
            client.send(("DEL", "other"), ("GET", "other"), ("RPUSH", "key", "secret"))
            wait_for(lambda: "has blocked this node" in server.log_tail(), "the stall is logged", 30)
        assert re.search(r"entry \d+ has blocked .* the command RPUSH.* ironkv skip /", server.log_tail())
        assert "secret" not in server.log_tail()
        server.stop()
        assert "exiting in the middle of entry" in server.log_tail()
        (words,) = map(shlex.split, re.findall(r"ironkv (skip /.*)", server.log_tail()))
        assert main(words) == 0
        shown = capsys.readouterr().out
        assert "RPUSH key secret" in shown
        assert main(shlex.split(shown.rpartition("ironkv ")[2])) == 0
        assert held(Path(words[1])) == {}
        assert main([*words[:3], "99"]) == 1, "the journal has no such entry"


def test_damaged_directory_is_an_error_and_not_a_failing_entry(builder: Builder) -> None:
    builder.crash()
    (builder.path / "identity").write_text("{}")
    with pytest.raises(FatalError, match="not an identity file of an IronKV node"):
        skip.first_failure(builder.path, 1.0)


@pytest.mark.slow
def test_cluster_runs_again_after_all_nodes_skip_the_entry(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The test follows docs/repair.md, with the command that the nodes' logs show."""
    with Cluster(parent=tmp_path) as cluster:
        cluster.write("SET", "before", "1")
        cluster.wait_until_level()
        cluster.kill_all()  # an orderly stop hands over the leadership, and not all nodes get that entry
        last = 0
        term = 0
        for node in cluster.nodes:
            with OfflineNode(node.data_dir) as stopped:
                last, term = max((last, term), (stopped.journal.last_index, stopped.journal.term_at_open))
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
        assert main(["skip", *shlex.split(command)]) == 1
        (command,) = re.findall(r"ironkv skip (.*)", capsys.readouterr().out)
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
