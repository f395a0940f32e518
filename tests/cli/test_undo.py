"""`--without`: the log is replayed to its end without a mistaken command."""

import json
import time
from pathlib import Path
from typing import Any

import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.arguments import UnixMs, index_or_time, log_point
from ironkv.state.rdb import file
from tests.cli.conftest import Builder, fill
from tests.support.offline_tools import script, transaction

pytestmark = pytest.mark.system

Capture = pytest.CaptureFixture[str]


def export(capsys: Capture, path: Path, *places: str) -> tuple[dict[bytes, object], dict[str, Any]]:
    """Return the values in the exported file, with None for a key to delete, and the tool's result."""
    target = path.with_name("repaired.rdb")
    assert main(["export", str(path), str(target), "--json", *(f"--without={each}" for each in places)]) == 0
    with target.open("rb") as stream:
        values = {each.key: None if each.deadline_ms == 1 else each.value for each in file.read(stream)}
    return values, json.loads(capsys.readouterr().out)  # type: ignore[return-value]


def outcomes(result: dict[str, Any]) -> dict[str, str]:
    return {each["key"]: each["outcome"] for each in result["results_differ"]}


@pytest.mark.parametrize("form", ["plain", "transaction", "script"])
def test_other_writes_of_the_entry_are_kept(builder: Builder, capsys: Capture, form: str) -> None:
    builder.write("MSET old 1 count 10 gone 1")
    builder.disk.snapshot()
    commands = "SET before 1", "FLUSHALL", "SET after 1"
    builder.write(
        *{"plain": commands, "transaction": [transaction(*commands)], "script": [script(*commands)]}[form]
    )
    builder.write("INCR count", "DEL gone", "SET new 1")
    builder.disk.snapshot()
    path = builder.stop()
    assert main(["dump", str(path), "--log", "--key", "old", "--tail", "1"]) == 0
    assert capsys.readouterr().out.split()[0] == "2:2"
    values, result = export(capsys, path, "2:2")
    assert values == {b"old": b"1", b"count": b"11", b"before": b"1", b"after": b"1", b"new": b"1"}
    assert outcomes(result) == {"count": "merged", "gone": "overwritten"}


def test_a_range_leaves_out_a_whole_script(builder: Builder, capsys: Capture) -> None:
    """`rq empty` pops and deletes each job in one script."""
    jobs = [f"job{number}" for number in range(30)]
    builder.write(*(f"SET {job} 1" for job in jobs), f"RPUSH queue {' '.join(jobs)}")
    emptying = script(*(command for job in jobs for command in ("LPOP queue", f"DEL {job}")))
    builder.write("SET before 1", emptying, "SET after 1")
    builder.write("RPUSH queue new")
    values, _ = export(capsys, builder.stop(), "2:2-61")
    assert len(values.pop(b"queue")) == 31  # type: ignore[arg-type]
    assert values == dict.fromkeys(map(str.encode, [*jobs, "before", "after"]), b"1")


def test_only_the_keys_with_rescued_data_are_listed(builder: Builder, capsys: Capture) -> None:
    builder.write("MSET a 1 b 1 c text d 1")
    builder.write("DEL a b c d")
    builder.write(transaction("SETNX a 2", "SET same 1"), script("INCR b", "RPUSH c x", "SET d 2"))
    values, result = export(capsys, builder.stop(), "2")
    assert values == {b"a": b"1", b"b": b"2", b"c": b"text", b"d": b"2", b"same": b"1"}
    assert outcomes(result) == {"a": "dropped", "b": "merged", "c": "dropped", "d": "overwritten"}


def test_each_write_of_a_script_is_judged_by_itself(builder: Builder, capsys: Capture) -> None:
    builder.write("SET count 10")
    builder.write("SET count 0")
    builder.write(script("INCR count", "SET same 1"))  # `count` exists in both replays
    values, result = export(capsys, builder.stop(), "2")
    assert values == {b"count": b"11", b"same": b"1"}
    assert outcomes(result) == {"count": "merged"}


@pytest.mark.parametrize("mistake", ["FLUSHALL", "DEL order jobs"])
@pytest.mark.parametrize("in_same_entry", [False, True])
def test_a_rescued_key_is_listed_even_if_the_reply_is_the_same(
    builder: Builder, capsys: Capture, mistake: str, in_same_entry: bool
) -> None:
    builder.write("SET order alice", "RPUSH jobs a b c")
    later = "SET order carol", "LTRIM jobs 2 -1", "SET new 1"
    for commands in [(mistake, *later)] if in_same_entry else [(mistake,), later]:
        builder.write(*commands)
    _, result = export(capsys, builder.stop(), "2:1")
    assert outcomes(result) == {"order": "overwritten", "jobs": "merged"}


def test_the_report_lists_only_the_keys_that_may_need_a_decision(builder: Builder, capsys: Capture) -> None:
    builder.write("SET session a EX 900", "SET logout a EX 900", "SET rate 9 EX 60", "SET lock a EX 9")
    builder.write("RPUSH log a", "RPUSH drained a", "HSET job name old", "SET same 1", "SET owner a")
    builder.write("XADD events 1-1 f v", "XGROUP CREATE events g 0")
    builder.write("FLUSHALL")
    builder.write("SET session b EX 900", "DEL logout", "INCR rate", "EXPIRE rate 60", "SET lock b NX EX 9")
    builder.write("RPUSH log b", "RPUSH drained b", "SET same 1", "HMSET job name new", "SETNX owner b")
    builder.write("DEL drained", "XGROUP CREATE events g 0 MKSTREAM", "XADD events 2-1 f v")
    builder.write("XREADGROUP GROUP g worker STREAMS events >")
    assert main(["dump", str(builder.stop()), "--without", "4"]) == 0
    lines = capsys.readouterr().err.splitlines()
    assert lines[1].endswith("later writes in 3 keys")
    assert "3 rescued keys with a TTL" in lines[2]
    assert [line.strip() for line in lines if line.startswith("  ")] == [
        "db0 drained  (DEL in entry 7)",
        "db0 job  (HMSET in entry 6)",
        "db0 owner  (SETNX in entry 6)",
        "db0 events  (XREADGROUP in entry 8)",
    ]


@pytest.mark.parametrize("earlier", ["SET other 1", "HSETNX cart a 2"])
def test_a_key_that_loses_rescued_elements_is_listed_despite_its_ttl(
    builder: Builder, capsys: Capture, earlier: str
) -> None:
    builder.write("RPUSH jobs a b", "EXPIRE jobs 900", "HSET cart a 1 b 1", "EXPIRE cart 900")
    builder.write("DEL jobs cart")
    builder.write("RPUSH jobs c", "EXPIRE jobs 900", "DEL jobs", earlier, "DEL cart")
    assert outcomes(export(capsys, builder.stop(), "2")[1]) == {"jobs": "overwritten", "cart": "overwritten"}


def test_the_report_names_other_keys_that_have_changed_since(builder: Builder, capsys: Capture) -> None:
    """A worker pops the id of a job, does not find the job, and goes on."""
    builder.write("RPUSH queue 1", "HSET job:1 run mail", "SET count 1")
    builder.write("SET earlier 1", "DEL job:1 count", "LPOP queue", "DEL missing", "INCR count")
    path = builder.stop()
    assert export(capsys, path, "2:2")[1]["other_keys_changed"] == [{"db": 0, "key": "queue"}]
    assert main(["dump", str(path), "--without", "2:2"]) == 0
    assert "does not repair 1 other key that changed after the mistake (db0 queue)" in capsys.readouterr().err


@pytest.mark.parametrize("mistake", ["DEL session", "FLUSHALL"])
def test_the_report_asks_to_repeat_deletes_that_the_log_may_lack(
    builder: Builder, capsys: Capture, mistake: str
) -> None:
    builder.write("SET session 1")
    builder.write(mistake)
    assert main(["dump", str(builder.stop()), "--without", "2"]) == 0
    printed = capsys.readouterr().err
    assert "repeat all deletes, cancellations and logouts" in printed
    assert "other key" not in printed


@pytest.mark.parametrize("form", ["plain", "transaction", "script"])
def test_at_names_a_command_within_an_entry(builder: Builder, capsys: Capture, form: str) -> None:
    builder.write("SET old 1")
    commands = "SET a 1", "SET b 1", "FLUSHALL", "SET old 2"
    middle = {"plain": commands, "transaction": [transaction(*commands)], "script": [script(*commands)]}[form]
    builder.write("SET first 1", *middle, "SET last 1")
    path = str(builder.stop())

    def keys(*options: str) -> list[str]:
        assert main(["dump", path, "--keys", "*", "--json", *options]) == 0
        return sorted(json.loads(line)["key"] for line in capsys.readouterr().out.splitlines())

    assert keys("--at", "2:3") == ["a", "b", "first", "old"]
    assert keys("--at", "2:4") == []
    assert keys("--at", "2:6") == keys("--at", "2") == ["last", "old"]
    assert keys("--at", "2:5", "--without", "2:4") == ["a", "b", "first", "old"]
    assert main(["dump", path, "--without", "2:4"]) == 0
    assert "--at 2:3 --key KEY" in capsys.readouterr().err
    for options, error in (["2:7"], "entry 2 has 6 commands"), (["2:3", "--without", "2:4"], "after 2:3"):
        assert main(["dump", path, "--at", *options]) == 1
        assert error in capsys.readouterr().err


def test_text_that_could_be_a_command_or_a_time_is_a_time() -> None:
    assert [type(log_point(text)) is UnixMs for text in ("10:15", "10:5", "4711:15")] == [True, False, False]


def test_a_pop_that_has_returned_nothing_is_not_repeated(builder: Builder, capsys: Capture) -> None:
    builder.write("RPUSH jobs a b c d e", "ZADD ranks 1 a", "SET token t")
    builder.write("FLUSHALL")
    builder.write("LPOP jobs", "RPOP jobs 2", transaction("LMOVE jobs taken LEFT LEFT", "ZPOPMIN ranks"))
    builder.write("GETDEL token", "GETSET new 1")
    values, _ = export(capsys, builder.stop(), "2")
    assert {key: len(value) for key, value in values.items()} == {b"jobs": 5, b"ranks": 1, b"new": 1}  # type: ignore[arg-type]


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_command_that_has_failed_is_not_repeated(
    builder: Builder, capsys: Capture, in_transaction: bool
) -> None:
    builder.write("RPUSH jobs a", "SET name x")
    builder.write("SET jobs oops")
    retries = "RPUSH jobs b", "RPUSH jobs b", "APPEND name y"
    builder.write(*([transaction(*retries)] if in_transaction else retries))
    values, result = export(capsys, builder.stop(), "2")
    assert (len(values[b"jobs"]), values[b"name"]) == (1, b"xy")  # type: ignore[arg-type]
    assert result["results_differ"] == []


@pytest.mark.parametrize("creates_group", [False, True])
def test_a_consumer_that_has_received_nothing_consumes_nothing(
    builder: Builder, capsys: Capture, creates_group: bool
) -> None:
    builder.write("XADD jobs 1-1 f v", "XGROUP CREATE jobs g 0")
    builder.write("FLUSHALL")
    if creates_group:
        builder.write("XGROUP CREATE jobs g $ MKSTREAM")
    builder.write("XREADGROUP GROUP g worker NOACK STREAMS jobs >")
    stream: Any = export(capsys, builder.stop(), "2")[0][b"jobs"]
    assert stream.groups[b"g"].last_id == 0


def test_a_later_flush_is_named(builder: Builder, capsys: Capture) -> None:
    builder.write("SET a 1")
    builder.write("FLUSHALL")
    builder.write("SET note flush", "flushdb")
    words = ["dump", str(builder.stop()), "--without", "2"]
    assert main(words) == 0
    assert "--without 3:2 for db0 flushdb" in capsys.readouterr().err
    assert main([*words, "--without", "3:2"]) == 0
    assert "later flush" not in capsys.readouterr().err


def test_the_mark_of_an_unconfirmed_entry_may_be_copied(builder: Builder, capsys: Capture) -> None:
    builder.write("SET a 1")
    builder.write("FLUSHALL", commit=False)
    assert export(capsys, builder.stop(), "2?")[0] == {b"a": b"1"}


def test_a_change_of_users_is_refused(builder: Builder, capsys: Capture) -> None:
    builder.write("ACL SETUSER app on nopass")
    builder.write("ACL DELUSER app")
    assert main(["dump", str(builder.stop()), "--without", "2"]) == 1
    assert "ACL SETUSER" in capsys.readouterr().err


@pytest.mark.parametrize("option", ["--key=a", "--db=0"])
def test_a_part_of_the_log_is_not_printed_as_commands(builder: Builder, capsys: Capture, option: str) -> None:
    builder.write("SET a 1", "FLUSHALL")
    assert main(["dump", str(builder.stop()), "--log", option, "--format", "resp"]) == 64
    assert not capsys.readouterr().out


def test_keys_that_only_the_mistake_has_made_are_exported_as_expired(
    builder: Builder, capsys: Capture
) -> None:
    builder.write("SET a 1")
    builder.write("RENAME a b")
    values, result = export(capsys, builder.stop(), "2")
    assert values == {b"a": b"1", b"b": None}
    assert (result["keys"], result["to_delete"]) == (1, [{"db": 0, "key": "b"}])


def test_two_flushes_are_undone_together(builder: Builder, capsys: Capture) -> None:
    for command in ("SET a 1", "FLUSHALL", "SET b 1", "FLUSHDB", "SET c 1"):
        builder.write(command)
    assert [*sorted(export(capsys, builder.stop(), "4", "2")[0])] == [b"a", b"b", b"c"]


@pytest.mark.parametrize(
    ("place", "status", "text"),
    [
        ("3", 1, "all later writes only from entry"),
        ("99", 1, "is after entry 35"),
        ("34", 1, "entry 34 has 2 commands"),
        ("34:3", 1, "entry 34 has 2 commands"),
        ("34:0", 64, "4711:2"),
    ],
)
def test_a_place_without_a_command_is_refused(
    builder: Builder, capsys: Capture, place: str, status: int, text: str
) -> None:
    fill(builder)
    assert main(["dump", str(builder.stop()), "--without", place]) == status
    assert text in capsys.readouterr().err


def test_the_overview_says_how_far_back_a_directory_can_undo(builder: Builder, capsys: Capture) -> None:
    fill(builder)
    assert main(["dump", str(builder.stop()), "--json"]) == 0
    journal = json.loads(capsys.readouterr().out)["journal"]
    assert journal["can undo"] == "entry 34 and later, since 2027-01-15T08:00:00.034Z"


@pytest.mark.parametrize("text", ["1:52", "01:52", "23:59:59", "00:00:01.5Z"])
def test_a_time_of_day_is_the_last_such_moment(text: str) -> None:
    assert 0 <= time.time() - index_or_time(text) / 1000 < 25 * 3_600


def test_a_restore_without_new_directories_points_to_the_import(builder: Builder, capsys: Capture) -> None:
    for options in ([], ["--cluster", "new", "--into", f"n1={builder.stop()}"]):
        assert main(["restore", "monday.backup", *options]) != 0
        assert "ironkv import FILE --flush" in capsys.readouterr().err
