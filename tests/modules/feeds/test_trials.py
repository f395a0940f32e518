"""The trials, which the simulated histories and the campaign send, cover each writing command."""

from typing import Any

import pytest

from ironkv.state.commands.table import WRITE, every
from ironkv.state.machine.state_machine import StateMachine
from tests.modules.feeds.copies import EntryByEntry
from tests.modules.feeds.trials import FORMS, LOAD_SCRIPTS, REFUSED, TRIALS, clearing
from tests.node.conftest import make_cluster
from tests.profiles import scaled
from tests.support.virtual_cluster import Maker, encode

__all__ = ["make_cluster"]

WITHOUT_KEYS = {
    "ACL|DELUSER", "ACL|SETUSER", "CHANGEFEED|CREATE", "CHANGEFEED|DROP", "FT.ALIASADD", "FT.ALIASDEL",
    "FT.ALIASUPDATE", "FT.ALTER", "FT.CREATE", "FUNCTION|DELETE", "FUNCTION|FLUSH", "FUNCTION|LOAD",
    "FUNCTION|RESTORE", "SCRIPT|FLUSH", "SCRIPT|LOAD",
}  # fmt: skip
"""Writes that change only tables."""
OF_THE_CLUSTER = ("IRONKV|", "SHARDS|")
"""Writes that change tables, too. Migrations and moves also change keys, but never those of a rule."""
AS_FORMS = {"EXEC", "EVAL", "EVALSHA", "FCALL"}
UNRECORDED = {REFUSED, "XACK", "XAUTOCLAIM", "XCLAIM", "XREADGROUP"}
"""Trials without a record. Those of streams change only a consumer group."""


def test_each_writing_command_has_a_trial() -> None:
    writes = {row.name for row in every() if row.route is WRITE and not row.name.startswith(OF_THE_CLUSTER)}
    assert {trial.name for trial in TRIALS} == writes - WITHOUT_KEYS - AS_FORMS


def test_each_trial_makes_records_from_which_the_copy_equals_the_store(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = make_cluster(1).boot().elect()
    client = leader.client()
    copies = EntryByEntry(leader.keyspace)
    run = StateMachine.run

    def checked_run(*args: Any) -> list[Any]:
        replies = run(*args)
        copies.check()
        return replies

    monkeypatch.setattr(StateMachine, "run", checked_run)

    def records_of(commands: list[list[bytes]]) -> int:
        before = len(copies.records)
        client.replies.clear()
        client.raw(b"".join(map(encode, commands)))
        leader.cluster.settle()
        client.take()
        while len(client.replies) < len(commands):  # a repeated pop waits for its timeout
            leader.cluster.advance(10)
            client.take()
        return len(copies.records) - before

    for index in (0, 12):
        client.ask(f"SELECT {index}", "CHANGEFEED CREATE feed PREFIX k MAXLEN 99 VALUES 50")
    records_of(LOAD_SCRIPTS)
    unrecorded = []
    for number, trial in enumerate(TRIALS):
        for form in (FORMS * 2)[number % len(FORMS) :][: scaled(len(FORMS), in_ci=1)]:
            records_of([*clearing([b"k"]), *trial.prepare(b"k")])
            is_recorded = records_of(trial.commands(b"k", form)) > 0
            if not (
                is_recorded or trial.name in UNRECORDED or "not supported in scripts" in str(client.replies)
            ):
                unrecorded.append(f"{trial.text} ({form}): {client.replies}")
    assert not unrecorded, "\n".join(unrecorded)
