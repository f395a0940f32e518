"""The commands of job-queues.md and the memory of a waiting job. tests/applications runs the settings."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest
import redis

from ironkv.testing import Server, wait_for
from tests.guides.sections import Section, sections_of
from tests.modules.migration.source_server import PASSWORD, running_source
from tests.programs import NODE, ROOT
from tests.support.archived_shop import Shop, open_shop
from tests.support.archives import wait_until_uploaded

PAGE = "job-queues.md"
PROGRAMS = Path(__file__).parent / "queues"
ARCHIVE = "s3://backups/shop"
JOBS = 3_000


def start(words: Sequence[object], url: str, folder: Path) -> subprocess.Popen[bytes]:
    modules = ROOT / "tests/clients/node/node_modules"
    environment = {**os.environ, "URL": url, "PYTHONPATH": str(PROGRAMS), "NODE_PATH": str(modules)}
    return subprocess.Popen([*map(str, words)], cwd=folder, env=environment, stdout=subprocess.DEVNULL)


def program_of(library: str) -> list[object]:
    if library == "BullMQ":
        return [NODE.require(), PROGRAMS / "jobs.cjs"]
    return [sys.executable, PROGRAMS / "jobs.py"]


def add_jobs(library: str, count: int, url: str, folder: Path) -> None:
    assert start([*program_of(library), library, 1, count, 0], url, folder).wait() == 0


def bytes_of_a_job(library: str, url: str, folder: Path) -> float:
    with redis.Redis.from_url(url) as client:
        add_jobs(library, 1, url, folder)  # the queue's own keys, and the library's scripts
        before = client.info("memory")["used_memory"]
        add_jobs(library, JOBS, url, folder)
        return (client.info("memory")["used_memory"] - before) / JOBS


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("library", ["Celery", "RQ", "BullMQ"])
def test_memory_of_a_waiting_job(library: str, tmp_path: Path) -> None:
    with Server(parent=tmp_path) as server, running_source(tmp_path / "redis") as source:
        urls = server.url, f"redis://:{PASSWORD}@127.0.0.1:{source.port}"
        measured = [bytes_of_a_job(library, url, tmp_path) for url in urls]
    print(f"{library}: {measured[0]:.0f} bytes in IronKV, {measured[1]:.0f} in Redis")
    [row] = re.findall(rf"(?m)^\| {library} \|(.*)\|$", sections_of("performance.md")["Waiting jobs"])
    *stated, hours = (int(cell.replace(",", "")) for cell in row.split("|"))
    assert measured == pytest.approx(stated, rel=0.1)  # a job of Celery names its machine, for example
    assert hours == (1 << 30) // (stated[0] * 10 * 3600)


def run_job(shop: Shop, worker: Sequence[object]) -> None:
    with start(worker, shop.server.url, shop.folder) as process:
        try:
            wait_for((shop.folder / "done").exists, "the job has run")
        finally:
            process.terminate()
    wait_until_uploaded(shop.server)


def in_order(output: str, *words: str) -> bool:
    return re.search(".*".join(map(re.escape, words)), output, re.DOTALL) is not None


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("library", ["Celery", "RQ", "BullMQ"])
def test_archive_tells_what_happened_to_a_job(library: str, tmp_path: Path) -> None:
    section = Section(PAGE, "What happened to this job last Tuesday?", tmp_path)
    with open_shop(tmp_path) as shop:
        url = shop.server.url
        add_jobs(library, 1, url, tmp_path)
        if library == "RQ":
            values = {ARCHIVE: shop.url, "JOBID": shop.call("LINDEX", "rq:queue:default", 0).decode()}
            run_job(shop, [Path(sys.executable).with_name("rq"), "worker", "--url", url])
            output = section.run("ironkv dump", values)
            assert in_order(output, '"status" "queued"', '"started"', '"worker_name"', '"status" "finished"')
        elif library == "BullMQ":
            run_job(shop, program_of(library))
            keys = section.command("--keys bull:", {"QUEUE": "work", "JOBID": 1})
            values = {ARCHIVE: shop.url, "--keys '*JOBID*' | grep '\"status\"'": keys}
            assert in_order(section.run("ironkv dump", values), '"data"', '"processedOn"', '"finishedOn"')
        else:
            job_id = json.loads(shop.call("LINDEX", "celery", 0))["headers"]["id"]
            celery = [sys.executable, "-m", "celery", "-A", "jobs", "--result-backend", url]
            run_job(shop, [*celery, "worker", "--pool", "solo", "--without-mingle"])
            output = section.run(f"ironkv dump {ARCHIVE} --log | grep", {ARCHIVE: shop.url, "JOBID": job_id})
            assert in_order(output, "LPUSH", '"unacked"', "SUCCESS")


def test_page_names_the_alerts_about_queues() -> None:
    shipped = re.findall(
        r"alert: (IronKVQueue\w+)", (ROOT / "deploy/prometheus/ironkv-alerts.yml").read_text()
    )
    assert re.findall(r"`(IronKV\w+)`", sections_of(PAGE)["Notice a dead worker"]) == shipped
