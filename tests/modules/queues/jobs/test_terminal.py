"""On a narrow terminal, no text of a job is folded into a column of a few characters."""

import io

import pytest
from rich.console import Console

from ironkv.cli import output
from ironkv.cli.__main__ import main
from ironkv.modules.queues.cli import job_sources
from tests.modules.queues.jobs.stored import Keys
from tests.support.real_jobs import SHOPS


@pytest.mark.parametrize(("width", "lines"), [(80, 5), (200, 2)])
def test_a_failed_job_is_readable(width, lines, monkeypatch):
    keys = Keys.of_shop(SHOPS["RQ"].place)
    terminal = Console(file=io.StringIO(), force_terminal=True, width=width, height=25)
    monkeypatch.setattr(output, "out", terminal)
    monkeypatch.setattr(job_sources, "stored_keyspace", lambda _: keys.keyspace)
    assert main(["queues", "mail", "--failed", "--from", "backup"]) == 0
    (job,) = keys.jobs(SHOPS["RQ"].place, "failed")
    printed = terminal.file.getvalue()
    assert all(job[each][:50] in printed for each in ("id", "task", "arguments", "error"))
    assert len(printed.splitlines()) == lines
