"""DUMP and RESTORE, compared with a real Redis. tests/state/rdb covers the content of payloads."""

import os

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ironkv.errors import CommandError
from ironkv.state.commands.keys.dump_restore import parse_restore
from ironkv.state.rdb.payload import dump
from tests.state.commands.differential import answers_agree
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.state.commands.strategies import dumping
from tests.state.commands.strategies.common import Args
from tests.state.commands.strategies.companions import sequences
from tests.state.keyspace.observing import observe

EXAMPLES = int(os.environ.get("IRONKV_EXAMPLES", "250"))


def _overflows(args: Args) -> bool:
    """Return whether the deadline overflows in Redis. It is then in the past, and Redis deletes the key."""
    words = [word.upper() for word in args if isinstance(word, bytes)]
    return words[0] == b"RESTORE" and b"ABSTTL" not in words and any(len(word) == 19 for word in words[2:3])


@settings(
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
@given(sequence=sequences(dumping.COMMANDS), proto=st.sampled_from([2, 3]))
def test_random_commands_reply_as_in_redis(oracle: Oracle, sequence: list[Args], proto: int) -> None:
    sequence = [args for args in sequence if not _overflows(args)]
    answers_agree(oracle, sequence, proto)


def test_malformed_restores_are_not_logged() -> None:
    for words in (
        [b"-1", dump(b"v")],
        [b"x", dump(b"v")],
        [b"0", dump(b"v"), b"JUNK"],
        [b"0", dump(b"v"), b"FREQ", b"256"],
        [b"0", dump(b"v"), b"FREQ", b"1", b"IDLETIME", b"1"],
        [b"0", dump(b"v"), b"IDLETIME"],
    ):
        with pytest.raises(CommandError):
            parse_restore([b"RESTORE", b"k", *words])


def test_an_existing_key_is_reported_before_a_bad_payload() -> None:
    local = Local()
    local.do("SET k v")
    assert local.ask([b"RESTORE", b"k", b"0", b"junk"]).startswith(b"-BUSYKEY")
    assert local.ask([b"RESTORE", b"k", b"0", b"junk", b"REPLACE"]).startswith(b"-ERR DUMP payload")
    assert local.do("GET k") == b"v"


def test_restore_with_a_past_deadline_deletes_the_old_key() -> None:
    local = Local(now_ms=1_000)
    local.do("SET k old")
    assert local.ask([b"RESTORE", b"k", b"999", dump(b"new"), b"REPLACE", b"ABSTTL"]) == b"+OK\r\n"
    assert local.db.find(b"k") is None


def test_restore_rejects_a_ttl_that_overflows_and_keeps_the_old_key() -> None:
    local = Local(now_ms=1_000)
    local.do("SET k old")
    reply = local.ask([b"RESTORE", b"k", b"9223372036854775807", dump(b"new"), b"REPLACE"])
    assert reply == b"-ERR Invalid TTL value, must be >= 0\r\n"
    assert local.db.find(b"k") == b"old"


def test_restore_with_replace_sends_a_new_event() -> None:
    local = Local(now_ms=1_000)
    told = []
    observe(local.keyspace, lambda db, event, key: told.append(event))
    for _ in range(2):
        local.ask([b"RESTORE", b"k", b"0", dump(b"v"), b"REPLACE"])
    assert told == [b"new", b"restore", b"new", b"restore", b"overwritten"]  # as in Redis


def test_restore_counts_the_ttl_from_the_entry_timestamp() -> None:
    local = Local(now_ms=1_000)
    local.ask([b"RESTORE", b"k", b"500", dump(b"v"), b"IDLETIME", b"7"])
    assert local.do("PEXPIRETIME k") == 1_500
