"""Key specifications, compared with a real Redis."""

import pytest

from ironkv.resp.replies import encode
from ironkv.state.commands import registry  # noqa: F401  (importing fills the table)
from ironkv.state.commands.command_info import documentation
from ironkv.state.commands.key_specs import key_specs, keys_and_uses
from ironkv.state.commands.table import every
from tests.state.commands.compare import CHANGE_FEEDS, NOT_IN_REDIS
from tests.state.commands.oracle import Oracle
from tests.state.commands.wire import ErrorReply, meaning

ROWS = {row.name: row for row in every()}
COMPARED = sorted({row.name for row in every() if row.keys[0] or row.find_keys} - NOT_IN_REDIS - CHANGE_FEEDS)


@pytest.mark.parametrize("name", COMPARED)
def test_specifications_are_those_of_redis(oracle: Oracle, name: str) -> None:
    (info,) = meaning(oracle.ask([b"COMMAND", b"INFO", name.encode()], 3))
    ours = [meaning(encode(spec.described(), 3)) for spec in key_specs(ROWS[name])]
    theirs = info[8]
    for spec in (*ours, *theirs):
        spec.pop(b"notes", None)
        spec[b"flags"] = set(spec[b"flags"])
    assert ours == theirs


def test_commands_have_notes_for_all_specifications_or_none() -> None:
    for name, docs in documentation().items():
        assert len(docs.get("key_spec_notes", ())) in (0, len(key_specs(ROWS[name]))), name


CALLS = [
    "EVAL x 2 a b c",
    "EVAL x 0 a",
    "EVALSHA_RO x 1 a",
    "XREAD COUNT 2 STREAMS a b 0 0",
    "XREADGROUP GROUP g c STREAMS a b c 0 0 0",
    "ZUNIONSTORE d 2 a b WEIGHTS 1 2",
    "ZINTER 2 a b",
    "ZINTERCARD 1 a LIMIT 3",
    "LMPOP 2 a b LEFT",
    "BLMPOP 0 2 a b LEFT",
    "BITOP AND d a b c",
    "PFMERGE d a b",
    "SINTERSTORE d a b",
    "SDIFFSTORE d a",
    "SMOVE a b m",
    "RPOPLPUSH a a",
    "BLPOP a b 0",
    "GEOSEARCHSTORE d a FROMMEMBER m BYRADIUS 1 m",
    "GEORADIUS a 1 2 3 m STORE b",
    "GEORADIUS a 1 2 3 m STORE a",
    "BITFIELD a SET u8 0 1",
    "BITFIELD a GET u8 0",
    "SET a b",
    "SET a GET",
    "SET a b EX 10 GET",
    "MSET a 1 b 2",
    "DEL a b a",
    "OBJECT ENCODING a",
    "XGROUP CREATE a g 0",
    "PFCOUNT a b",
]


@pytest.mark.parametrize("line", CALLS)
def test_keys_and_flags_of_requests_are_those_of_redis(oracle: Oracle, line: str) -> None:
    args = line.encode().split()
    theirs = meaning(oracle.ask([b"COMMAND", b"GETKEYSANDFLAGS", *args]))
    assert not isinstance(theirs, ErrorReply), theirs
    container = args[0] in (b"OBJECT", b"XGROUP")
    name = b"|".join(args[: 2 if container else 1]).decode()
    found = keys_and_uses(ROWS[name], args)
    assert [[key, {use.encode() for use in uses}] for key, uses in found] == [
        [key, set(uses)] for key, uses in theirs
    ]


@pytest.mark.parametrize("name", ["store", "STOREDIST", "by", "streams", "group"])
@pytest.mark.parametrize(
    "line",
    [
        "GEORADIUS a 1 2 3 m STORE {}",
        "GEORADIUS a 1 2 3 m STOREDIST {} ASC",
        "GEORADIUS a 1 2 3 m STORE b STORE {}",
        "GEORADIUSBYMEMBER a store 3 m STORE {} COUNT 1",
        "SORT a STORE {} ALPHA",
        "XREADGROUP GROUP streams streams STREAMS a {} 0 0",
    ],
)
def test_key_that_is_named_like_an_option_is_found(line: str, name: str) -> None:
    """Shards, moves and permissions know nothing of a key that is missing here."""
    args = line.format(name).encode().split()
    command = ROWS[args[0].decode()]
    assert command.key_args(args) == [b"a", name.encode()]
    assert name.encode() in dict(keys_and_uses(command, args))


@pytest.mark.parametrize(
    "line", ["EVAL x 2 a", "EVAL x many a", "EVAL x -1 a", "LMPOP 9 a LEFT", "XREAD a b"]
)
def test_malformed_requests_have_no_keys(line: str) -> None:
    args = line.encode().split()
    assert keys_and_uses(ROWS[args[0].decode()], args) == []
