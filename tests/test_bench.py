"""Benchmarks of workloads, data sets and commands: what they cover, and the figures that they publish."""

import json
import shutil
from pathlib import Path
from xml.etree import ElementTree

import pytest

import bench.__main__
from bench import (
    celery_jobs,
    commands,
    data_sets,
    durable,
    failover,
    headline,
    job_queues,
    job_rates,
    json_documents,
    pauses,
    proxy_connections,
    read_modes,
    restart,
    search,
    spare_followers,
    summary,
    ways,
    workloads,
)
from bench.faults import trials
from bench.faults.outcomes import IRONKV, REDIS, SETUPS, Fault, Outcome, Results, Write
from bench.machine import ROOT, Machine
from bench.report import Report
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.command_info import documentation
from ironkv.state.commands.table import LOCAL, every, find
from tests import programs
from tests.state.commands.syntax import tokens_of

DATA = {"keyspace", "string", "bitmap", "hyperloglog", "hash", "list", "set", "sortedset", "geo", "stream"}
NOT_MEASURED = {"FLUSHALL", "FLUSHDB", "PFDEBUG", "SCRIPT|SHOW", "OBJECT|FREQ", "OBJECT|IDLETIME"}
"""Commands that would remove the values of the others, that need a setting, or that are for debugging."""


def test_every_data_command_is_measured() -> None:
    measured = {
        find(
            [str(word).encode() for word in commands.request_of(case.request, 0, commands.SIZES["small"], {})]
        ).name
        for case in commands.cases()
    }
    wanted = {each.name for each in every() if each.acl_categories & DATA and each.route is not LOCAL}
    wanted = {name for name in wanted if not name.startswith("CHANGEFEED")}  # Redis has none to compare with
    assert {name for name in wanted - measured if not name.endswith("|HELP")} == NOT_MEASURED


def test_every_option_is_measured() -> None:
    words: dict[str, set[str]] = {}
    for case in commands.cases(with_options=True):
        request = [str(word).upper() for word in commands.request_of(case.request, 0, (10, 2), {})]
        words.setdefault(find([word.encode() for word in request]).name, set()).update(request)
    missing = [
        (name, token)
        for name, measured in words.items()
        for token in tokens_of(documentation()[name].get("syntax", ""))
        if token.isupper() and token not in measured
    ]
    assert missing == []


def test_at_most_ten_exceptions_are_allowed_and_documented() -> None:
    names = {case.exception for case in commands.cases()} - {""}
    page = (ROOT / "docs/performance.md").read_text()
    assert len(names) <= 10
    assert [name for name in names if f"| {name} |" not in page] == []


def test_figures_replace_only_their_blocks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in (*summary.PAGES, summary.LATENCY_PLOT):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    monkeypatch.setattr(summary, "ROOT", tmp_path)
    monkeypatch.setattr(summary, "redis_version", lambda: "8.8.0")
    report = Report(Machine("a processor", 2, 8, "Linux", "3.11", "ext4", 0.2, 0.4), 2, quick=False)
    report.load = 0
    report.headline = dict.fromkeys(headline.UNITS, durable.Rates([900, 1_200], [5_000, 5_000]))
    modes = {"read_index": [read_modes.Sample(900, 60)] * 2, "lease": [read_modes.Sample(1_000, 50)] * 2}
    report.reads = dict.fromkeys(read_modes.NAMES.values(), modes)
    report.durable = {50: durable.Rates([900, 1_200], [1_000, 1_000])}
    report.memory = {name: data_sets.Sizes(150, 100) for name in data_sets.DATA_SETS}
    phase = pauses.Phase(1.0, 2.0, 30.0, [0.0, 1.0, 30.0])
    phases = {server: dict.fromkeys(pauses.EVENTS, phase) for server in (pauses.OWN, "Redis")}
    report.pauses = pauses.Latencies(1_000, phases)
    alone = Report(report.machine, 2, quick=False, load=0, pauses=report.pauses)
    assert summary.update(alone) == [summary.PAGES[1], summary.LATENCY_PLOT]
    samples = [ways.Sample(10, 5, 900, 50), ways.Sample(20, 5, 1_200, 50)]
    costs = ways.Costs(dict.fromkeys(ways.NAMES, samples), [1_000, 1_000], [2, 2])
    report.ways = {name: dict.fromkeys(ways.STYLES, costs) for name in workloads.APPLICATIONS}
    report.faults = Results(
        {(fault, setup): [Outcome(9, 0, 0, 0, 0.3)] for fault in Fault for setup in SETUPS}
    )
    report.faults.rounds[Fault.CUT, REDIS] = [Outcome(2_000, 1_500, 0, 4, 0.1), Outcome(900, 800, 1, 4, 0.2)]
    report.jobs = {"RQ, one worker": job_queues.JobCosts([12.0, 13.0], [2.6, 2.6], [16, 16])}
    carried = job_rates.Carried([100, 100], [50, 60], [120, 130], [4, 4], [20, 20])
    steps = [job_rates.RateStep(offered, carried, carried) for offered in (50, 100, 200)]
    report.rates = {job_rates.WITHOUT_RESULTS: steps, job_rates.WITH_RESULTS: steps[:1]}
    brokers = celery_jobs.IRONKV, celery_jobs.PREVIOUS, celery_jobs.RABBITMQ, celery_jobs.REDIS
    values = {name: [100.0 * (number + 1)] * 2 for number, name in enumerate(brokers)}
    report.celery = celery_jobs.CeleryFigures(dict.fromkeys(celery_jobs.DIGITS, values), "4.2.5")
    times = spare_followers.WriteTimes(4, 5.5, 9, 90), spare_followers.WriteTimes(4, 5, 8, 0)
    report.jitter = {"steady": spare_followers.JitterResult(*times)}
    rounds = {proxy_connections.PLAIN: [proxy_connections.Sample(0.5, 0.6, 1.5)]}
    report.proxy = proxy_connections.ConnectionCosts(2_000, rounds, rounds)
    report.failover = failover.Pauses([0.3, 0.4, 0.9], [0.01], [0.01])
    report.replay = restart.Replay(1_000_000, 1 << 27, 0.3, 3.0, 4.0)
    report.documents = [json_documents.SizeCosts(94_000, 8, 0.6, 2)]
    report.search = search.SearchFigures(100, indexes=[search.IndexCosts("100 words", 20, 200, 1_500)])
    only_faults = Report(report.machine, 2, quick=False, faults=report.faults)
    assert summary.blocks(only_faults).keys() == {"faults"}
    summary.update(report)
    assert "| follower, multiplexed queue: operations in an entry " in report.text()
    report.write_json(tmp_path / "bench.json")
    pages = [(tmp_path / name).read_text() for name in summary.PAGES]
    assert "| SET, 50 clients | 900 to 1,200 requests/s | 5,000 requests/s |" in pages[0]
    _, _, after_machine = (ROOT / summary.README).read_text().partition(" clients shared ")[2].partition(". ")
    assert f"shared 2 cores of a processor. {after_machine}" in pages[0]
    assert "costs the leader 8 times as much" in pages[1]
    assert "The leader used 55 % of a core, and all four processes together 125 %" in pages[0]
    costs_in_readme = pages[0].partition("\n## What it costs\n")[2].partition("\n## ")[0]
    labels = [line.split(" | ")[0][2:] for line in costs_in_readme.splitlines() if line.startswith("|")]
    assert labels[2:] == [*summary.readme_rows(report)]
    assert "| primary cut off | Redis | 800 to 1,500 | 0 to 1 | 4 | 0.1 to 0.2 s |" in pages[2]
    assert "| RQ, one worker | 12.0 to 13.0 ms | 2.60 ms | 16.0 |" in pages[1]
    assert "sustained 100 Celery jobs a second, or 50 with results**, in a replay of 16 workers." in pages[0]
    assert "got 100 jobs a second, where it got 300 from three RabbitMQ nodes" in pages[0]
    assert "| jobs/s with one worker | 100 | 300 | 400 |" in pages[1]
    assert "| steady | 4.0 / 5.5 / 9 ms | 4.0 / 5.0 / 8 ms | 1.10 | 90 % |" in pages[1]
    assert [round(ratio, 2) for _, ratio in celery_jobs.goals(report.celery)] == [0.5, 0.5, 0.5, 0.33]
    assert "| without results | 200 | 100 | 50 to 60 % | 120 to 130 % | 4.0 / 20 ms |" in pages[1]
    assert "| through the proxy | 0.5 ms | 0.6 ms | 1.5 s |" in pages[1]
    assert "| GET, 50 clients | 900 | 1,000 | 0.90 | 60 µs | 50 µs | 1.20 |" in pages[1]
    assert pages[1].count("| set of 300 integers |") == 1
    assert "| 94 kB | 8.0 ms | 0.6 ms | 2.0 ms |" in pages[1]
    assert "| job queues | 5 to 10 | 0.9 to 1.2 |" in pages[1]
    assert {found[2] for page in pages for found in summary.BLOCK.finditer(page)} == {*summary.blocks(report)}
    for name, page in zip(summary.PAGES[1:], pages[1:], strict=True):
        assert summary.BLOCK.sub("", page) == summary.BLOCK.sub("", (ROOT / name).read_text())
    ElementTree.parse(tmp_path / summary.LATENCY_PLOT)


def test_a_pause_counts_only_if_most_rounds_have_it() -> None:
    calm = pauses.Phase(1.0, 2.0, 5.0, [5.0])
    stalled = pauses.Phase(1.0, 80.0, 140.0, [140.0])
    rounds = [dict.fromkeys(pauses.EVENTS, calm) for _ in range(3)]
    rounds[1]["nothing"] = stalled
    rounds[0]["snapshot"] = stalled
    rounds[2]["snapshot"] = stalled
    medians = pauses.median_phases(rounds)
    assert medians["nothing"] == calm
    assert medians["snapshot"] == stalled


def test_a_trial_counts_lost_and_doubled_writes() -> None:
    first = [Write(b"kept", 0.0, 1), Write(b"lost", 0.5, 1), Write(b"three times", 3.0, 4)]
    second = [Write(b"twice", 1.0, 2), Write(b"repeated, but kept once", 2.0, 2), Write(b"also lost", 2.5, 1)]
    stored = [b"kept", b"twice", *[b"three times"] * 3, b"repeated, but kept once", b"twice"]
    # The list has more values than were acknowledged, which must not hide the losses. Nor may the writes of
    # the second writer hide the pause of the first.
    assert Outcome.of([first, second], stored) == Outcome(6, lost=2, doubled=2, errors=3, pause_s=2.5)


@pytest.mark.nightly
def test_a_cut_loses_writes_of_redis_and_none_of_ironkv(tmp_path: Path) -> None:
    programs.REDIS.require()
    try:
        results = trials.measure(tmp_path, 1, print)
    except SystemExit as error:
        pytest.skip(str(error))
    assert results.rounds[Fault.CUT, REDIS][0].lost > 0
    for fault in Fault:
        [outcome] = results.rounds[fault, IRONKV]
        assert outcome.lost == 0, fault
        if fault is not Fault.KILL_ALL:  # on a slow machine, a restart outlasts the proxy's failover timeout
            assert (outcome.doubled, outcome.errors) == (0, 0), fault


@pytest.mark.nightly
def test_the_bench_measures_workloads_memory_and_commands(tmp_path: Path) -> None:
    programs.REDIS.require()
    sections = ["headline", "workloads", "ways", "durable", "memory", "pauses", "commands"]
    sections += ["jobs", "proxy", "documents", "reads"]
    bench.__main__.main([*sections, "--quick", "--only", "^locks|^set of|^xadd", "--out", str(tmp_path)])
    found = json.loads((tmp_path / "bench.json").read_text())
    assert all(
        found[part]
        for part in (
            "headline",
            "workloads_us",
            "ways",
            "durable",
            "memory_bytes",
            "pauses_ms",
            "commands_us",
            "jobs",
            "proxy",
            "documents",
            "reads",
        )
    )
