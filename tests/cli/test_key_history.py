"""`ironkv dump --log` for certain keys, times and the last entries."""

from pathlib import Path
from typing import Any

import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.output import utc_time
from ironkv.raft.messages import Entry, EntryKind, Persist, WriteId
from tests.cli.conftest import STAMP_MS, Builder, fill
from tests.support.offline_tools import script, transaction

pytestmark = pytest.mark.system

Capture = pytest.CaptureFixture[str]


def listed(capsys: Capture, path: Path, *words: str) -> list[str]:
    """Return the lines of the log without term, time and quotes."""
    assert main(["dump", str(path), "--log", *words]) == 0
    lines = [line.replace('"', "").split() for line in capsys.readouterr().out.splitlines()]
    return [" ".join([line[0], *line[3:]]) for line in lines]


def test_the_writes_of_a_key_are_listed_with_flushes_and_evictions(builder: Builder, capsys: Capture) -> None:
    database: Any = 3
    builder.write("FLUSHALL", "SADD a 1", "SET other a")
    builder.write("SUNIONSTORE copy a", "SUNIONSTORE a copy")
    builder.write(transaction("SET other 1", "SADD a 2"), script("SADD a 3", "SET ab 1"))
    builder.write(database, "FLUSHDB")
    builder.write(script("EVICT other a"))
    builder.write(database, "SET a 1", "FLUSHALL", "FLUSHALL")
    path = builder.stop()
    begin = ["1:1 db0 FLUSHALL", "1:2 db0 SADD a 1", "2:2 db0 SUNIONSTORE a copy"]
    begin += "3:2 db0 SADD a 2", "3:3 db0 SADD a 3"
    flushes = ["6:2 db3 FLUSHALL", "6:3 db3 FLUSHALL"]
    end = ["4 db3 FLUSHDB", "5 db0 EVICT a", "6:1 db3 SET a 1", *flushes]
    assert listed(capsys, path, "--key", "a") == [*begin, *end]
    assert listed(capsys, path, "--keys", "a*") == [*begin, "3:4 db0 SET ab 1", *end]
    assert listed(capsys, path, "--key", "a", "--db", "0", "--tail", "2") == ["5 db0 EVICT a", *flushes]
    assert listed(capsys, path, "--key", "never", "--db", "0") == [begin[0], *flushes]
    assert main(["dump", str(path), "--log", "--from", "5", "--to", "5", "--format", "resp"]) == 0
    assert "DEL" in capsys.readouterr().out.split()


def test_the_log_of_a_database_has_the_commands_from_other_databases_that_change_it(
    builder: Builder, capsys: Capture
) -> None:
    builder.write("SET a 1", "MOVE a 1", "SWAPDB 1 2", "FLUSHDB", "FLUSHALL")
    expected = ["1:2 db0 MOVE a 1", "1:3 db0 SWAPDB 1 2", "1:5 db0 FLUSHALL"]
    assert listed(capsys, builder.stop(), "--db", "1")[1:] == expected


def test_entries_are_selected_by_time_and_from_the_end(builder: Builder, capsys: Capture) -> None:
    for number in range(1, 4):
        builder.write(f"SET k {number}")
    builder.index += 1
    noop = Entry(builder.index, 1, EntryKind.NOOP, b"")
    builder.journal.write(Persist(WriteId(1, 1, noop.index), 1, "n1", 3, (noop,)))
    builder.machine.apply(noop)
    builder.write("SET k 5")
    path = builder.stop()
    second, third, fourth = (utc_time(STAMP_MS + index) for index in (2, 3, 4))
    assert listed(capsys, path, "--from", second, "--to", third) == ["2 db0 SET k 2", "3 db0 SET k 3"]
    assert listed(capsys, path, "--from", third, "--to", "3") == ["3 db0 SET k 3"]
    assert listed(capsys, path, "--tail", "2") == ["4 - NOOP", "5 db0 SET k 5"]
    assert listed(capsys, path, "--to", "3", "--tail", "1") == ["3 db0 SET k 3"]
    for time, value in ((second, "2"), (fourth, "3"), (str(STAMP_MS + 5), "5")):
        assert main(["dump", str(path), "--key", "k", "--at", time]) == 0
        assert capsys.readouterr().out.split()[-1] == value


@pytest.mark.parametrize(
    ("index", "text"), [(2, "out of reach"), (32, "out of reach"), (36, "after the last")]
)
def test_no_state_is_invented_for_a_time_outside_of_the_log(
    builder: Builder, capsys: Capture, index: int, text: str
) -> None:
    fill(builder)
    assert main(["dump", str(builder.stop()), "--at", utc_time(STAMP_MS + index)]) == 1
    assert text in capsys.readouterr().err


def test_a_time_before_the_only_snapshot_is_out_of_reach(builder: Builder, capsys: Capture) -> None:
    fill(builder)
    path = str(builder.stop())
    assert main(["compact", path]) == 0
    assert main(["dump", path, "--at", utc_time(STAMP_MS + 35)]) == 0
    assert main(["dump", path, "--at", utc_time(STAMP_MS + 34)]) == 1
    assert "out of reach" in capsys.readouterr().err
