"""The obsolete table of refused scripts is applied and stored, and refuses nothing."""

from __future__ import annotations

import hashlib

import pytest

from ironkv.errors import CommandError
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from tests.node.virtual import Cluster
from tests.state.commands.local import Local

SHA = hashlib.sha1(b"return(1)").hexdigest().encode()


def test_refused_script_runs(cluster: Cluster) -> None:
    client = cluster.leader().client()
    assert client.ask(f"IRONKV REFUSE-SCRIPT {SHA.decode()} why") == [b"OK"]
    assert client.ask("EVAL return(1) 0") == [1]


def test_snapshots_keep_refused_and_allowed_scripts() -> None:
    local = Local()
    other = Keyspace()
    usual = slot_codec.encode_globals(local.keyspace)
    local.do(f"IRONKV REFUSE-SCRIPT {SHA.decode()} why")
    local.do(f"IRONKV REFUSE-SCRIPT {'a' * 40} how")
    local.do(f"IRONKV ALLOW-SCRIPT {'a' * 40}")
    slot_codec.decode_globals(other, slot_codec.encode_globals(local.keyspace))
    assert other.tables.refused_scripts.refused == {SHA: b"why"}
    assert other.tables.refused_scripts.allowed == {b"a" * 40: b"how"}
    slot_codec.decode_globals(other, usual)
    assert other.tables.refused_scripts.refused == other.tables.refused_scripts.allowed == {}


@pytest.mark.parametrize("line", ["IRONKV ALLOW-SCRIPT x", f"IRONKV ALLOW-SCRIPT {'a' * 40}"])
def test_allow_script_fails_for_scripts_that_are_not_refused(line: str) -> None:
    assert isinstance(Local().do(line), CommandError)
