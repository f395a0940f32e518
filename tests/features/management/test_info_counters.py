"""The counters of INFO, compared with those of Redis after the same commands.

Each difference is listed here, and explained in docs/compatibility.md.
"""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.features.session import Session
from tests.state.commands.oracle import Oracle
from tests.state.commands.wire import meaning
from tests.support.node_reports import sections

CHANGES = "rdb_changes_since_last_save"
COMMANDS = "total_commands_processed"
HITS = "keyspace_hits"
SECTIONS = ("Clients", "Persistence", "Stats", "Commandstats", "Errorstats", "Keyspace")
NO_COUNTERS = re.compile(r"instantaneous_|aof_|.*_time|.*_usec|connected_clients|maxclients")
"""Rates, times and properties of the server."""

SAME = [
    "SET a 1; GET a; GET no; MGET a no; SET a 2 NX; INCR a; EXPIRE a 100; EXPIRE no 1; DEL a no",
    "SET a x; INCR a; LPUSH a 1; LLEN a; SET a 1 EX x; SET a 1 NOPE",
    "MSET a 1 b 2 c 3; SELECT 1; SET a 1 EX 100; SELECT 0; FLUSHDB",
    "HSET h f 1; RPUSH l a; BLPOP l 0; SADD s a; SADD s a; ZADD z 1 a; HGETALL h",
    "MULTI; SET a 1; INCR a; PING; EXEC; MULTI; GET a; GET b; EXEC; EXEC; DISCARD",
    "PUBLISH c m; PING; ECHO a; AUTH x; AUTH u p; EVALSHA abc 0; SCRIPT LOAD return; SCRIPT FLUSH",
    "ACL SETUSER u on; ACL DELUSER u; CLIENT SETNAME a",
    "XADD x 1-1 f v; XGROUP CREATE x g 0; XGROUP CREATE x g 0",
]
DIFFERENT = {
    "GET; NOPE; CLIENT NOPE": {COMMANDS: (4, 1)},
    "MULTI; SET a 1; DISCARD": {COMMANDS: (4, 3)},
    "ACL SETUSER u on nopass +get +auth; AUTH u x; GET a; SET a 1; AUTH default x": {COMMANDS: (6, 4)},
    "EVAL_RO return(redis.call('GET','a')) 0": {COMMANDS: (2, 3)},
    "SET a 1; EVAL return(redis.call('INCRBY','a',redis.call('GET','a'))) 0": {
        COMMANDS: (3, 5),
        HITS: (0, 1),
    },
    "SET a 1; GETEX a; SET a 2 GET; COPY a b; GETDEL a; GETDEL a": {HITS: (0, 4), "keyspace_misses": (0, 1)},
    "MULTI; SET a 1; GET a; LPUSH a 1; EXEC": {
        HITS: (0, 1),
        "total_error_replies": (0, 1),
        "errorstat_WRONGTYPE": (0, 1),
        "cmdstat_lpush.failed_calls": (0, 1),
    },
    "WATCH a; SET a 1; MULTI; EXEC": {"cmdstat_exec.calls": (0, 1)},
    "SADD s a b c": {CHANGES: (1, 3)},
    "HSET h f 1; HEXPIRE h 100 FIELDS 1 f; HPERSIST h FIELDS 1 f": {"db0.subexpiry": (0, 1)},
    "CLIENT TRACKING on; GET a; CLIENT TRACKING off": {
        "tracking_total_keys": (0, 1),
        "tracking_total_items": (0, 1),
    },
    "ACL SETUSER u on nopass +eval +auth; AUTH u x; EVAL redis.call('PING') 0; AUTH default x": {
        "errorstat_ERR": (0, 1),
        "errorstat_NOPERM": (1, 0),
        "total_net_output_bytes": (173, 170),
    },
}
"""Commands -> the counters that differ, with the values of IronKV and of Redis."""
WITH_PAST_DEADLINE = [
    "SET a 1 EXAT 1",
    "SET a 1 NX PXAT 1",
    "MSETEX 2 a 1 b 2 EXAT 1",
    "INCREX a EXAT 1",
    "RESTORE a 1 payload ABSTTL REPLACE",
    "GETEX a EXAT 1",
    "EXPIREAT a 1",
    "HEXPIREAT h 1 FIELDS 3 f f other",
    "HSETEX h EXAT 1 FIELDS 2 f 1 other 2",
    "HGETEX h EXAT 1 FIELDS 3 f f other",
]
DUMPED = b"\x00\xc0\n\t\x00\xbem\x06\x89Z(\x00\n"
"""The string 10, as DUMP returns it."""


def counters(ask: Callable[[list[bytes]], bytes]) -> dict[str, int]:
    """Return the counters of a server. A field with several values gives `cmdstat_get.calls` and so on."""
    shown = sections(meaning(ask([b"INFO", b"everything"])))
    found = {}
    for name, text in (field for title in SECTIONS for field in shown[title].items()):
        if text.removeprefix("count=").isdigit() and not NO_COUNTERS.match(name):
            found[name] = int(text.removeprefix("count="))
        for part, number in re.findall(r"\b(\w*calls|keys|expires|subexpiry)=(\d+)", text):
            found[f"{name}.{part}"] = int(number)
    return found


def counted(ask: Callable[[list[bytes]], bytes], commands: str) -> dict[str, int]:
    changes = counters(ask)[CHANGES]  # CONFIG RESETSTAT keeps this one
    for line in ("CONFIG RESETSTAT", *commands.split(";")):
        ask(line.encode().split())
    found = counters(ask)
    found[CHANGES] -= changes
    return found


@pytest.mark.sweep
@pytest.mark.parametrize("commands", [*SAME, *DIFFERENT])
def test_counters_are_those_of_redis(session: Session, oracle: Oracle, commands: str) -> None:
    ours = counted(session.ask, commands)
    theirs = counted(oracle.ask, commands)
    # These appear with their first count. Other fields that one server lacks are not compared.
    optional = {name for name in {*ours, *theirs} if name.startswith(("cmdstat_", "errorstat_", "db"))}
    pairs = {name: (ours.get(name, 0), theirs.get(name, 0)) for name in optional | ({*ours} & {*theirs})}
    assert {name: pair for name, pair in pairs.items() if pair[0] != pair[1]} == DIFFERENT.get(commands, {})


@pytest.mark.parametrize("form", ["{}", "MULTI; {}; EXEC", "EVAL return(redis.call(unpack(ARGV))) 0 {}"])
def test_deadlines_in_the_past_count_as_in_redis(session: Session, oracle: Oracle, form: str) -> None:
    def expired(ask: Callable[[list[bytes]], bytes], commands: str) -> list[bytes]:
        # Redis counts the keys of MSETEX only when it finds them again.
        for line in f"FLUSHALL; CONFIG RESETSTAT; {commands}; EXISTS a b".encode().split(b";"):
            ask([DUMPED if word == b"payload" else word for word in line.split()])
        return sorted(re.findall(rb"\bexpired_(?:sub)?keys:\d+", ask([b"INFO", b"stats"])))

    for write in WITH_PAST_DEADLINE:
        for before in ("PING", "SET a 1; HSET h f 1 g 2"):
            commands = f"{before}; {form.format(write)}"
            assert expired(session.ask, commands) == expired(oracle.ask, commands), commands


def test_each_difference_is_documented() -> None:
    page = (Path(__file__).parents[3] / "docs/compatibility.md").read_text()
    for name in {name for differences in DIFFERENT.values() for name in differences}:
        assert re.sub(r".*\.|(?<=errorstat_).*", "", name) in page, name
