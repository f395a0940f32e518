"""`ironkv queues NAME` with the real libraries: on a cluster, in a backup, and in a stopped node."""

import json
import os
import re
import subprocess
import sys
import tracemalloc

import pytest
from celery import Celery

from ironkv import exit_status
from ironkv.cli.__main__ import main
from ironkv.cli.production.node_file import USERS
from ironkv.testing import Cluster, ShardedCluster, wait_for
from tests.cluster.conftest import CALM
from tests.programs import NODE, ROOT
from tests.support.real_jobs import INSTALLED, SHOPS, run_shop

pytestmark = pytest.mark.system

PAGE = ROOT / "docs/jobs.md"
RETRIES = ("RQ", "BullMQ", "Sidekiq")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(parent=tmp_path_factory.mktemp("jobs"), settings=CALM) as running:
        yield running


@pytest.fixture
def queues(capsys):
    def run(*words, status=0):
        capsys.readouterr()
        assert main(["queues", *map(str, words)]) == status, capsys.readouterr()
        printed = capsys.readouterr()
        return printed.err if status else json.loads(printed.out) if "--json" in words else printed.out

    return run


def wait_for_queue(queues, port, name, db):
    def is_listed():
        return any((row["name"], row["db"]) == (name, db) for row in queues("-p", port, "--json")["queues"])

    wait_for(lambda: main(["queues", "-p", str(port)]) == 0 and is_listed(), f"{name} is listed", 90, pause=1)


@pytest.mark.parametrize("library", INSTALLED)
def test_real_jobs_on_a_cluster_and_in_a_backup(library, cluster, queues, tmp_path):
    shop = SHOPS[library]
    leader = cluster.wait_for_leader()
    follower = cluster.followers(leader)[0]
    run_shop(library, leader.port)
    assert main(["backup", str(tmp_path / "backup"), "--port", str(leader.port)]) == 0
    wait_for_queue(queues, follower.port, "mail", shop.place.db)
    for source in (("-p", follower.port), ("--from", tmp_path / "backup")):
        for stage in shop.stages:
            chosen = [f"--{stage}"] * (stage != "waiting")
            listed = queues("mail", "--db", shop.place.db, *chosen, *source, "--json")
            assert (listed["kind"], listed["stage"], listed["has_more"]) == (library, stage, False)
            shop.check(stage, listed["jobs"])
        head, first, more = queues("mail", "--kind", library, "-n", 1, *source).splitlines()
        assert head.split()[:3] == ["id", "task", "arguments"]
        assert re.fullmatch(rf"\S+ +{shop.task} +{re.escape(shop.arguments.format(1043))}.*", first)
        assert more.startswith("i there are more waiting jobs")
    if library in RETRIES:
        (job,) = queues("mail", "--kind", library, "--failed", "-p", leader.port, "--json")["jobs"]
        retry(library, job["id"], f"redis://127.0.0.1:{leader.port}/{shop.place.db}")
        assert "1041" in queues("mail", "--kind", library, "-p", leader.port)
        assert "has no failed jobs" in queues("mail", "--kind", library, "--failed", "-p", leader.port)


def retry(library, job_id, url):
    """Run the command that the manual gives for a failed job."""
    row = re.search(rf"^\| {library} \| `(.+?)`", PAGE.read_text().partition("## Retry")[2], re.MULTILINE)
    command = row[1].replace("ID", job_id)
    options = {
        "env": {**os.environ, "REDIS_URL": url, "RQ_REDIS_URL": url},
        "cwd": ROOT / "tests/clients/node",
    }
    if library == "RQ":
        words = [sys.executable, "-m", "rq.cli", *command.split()[1:]]
    elif library == "Sidekiq":
        words = ["ruby", "-e", f"require 'sidekiq/api'; {command}"]
    else:
        opening = (
            f"const queue = new (await import('bullmq')).Queue('mail', {{connection: {{url: '{url}'}}}})"
        )
        words = [NODE.require(), "--input-type=module", "-e", f"{opening}; {command}; await queue.close()"]
    subprocess.run(words, check=True, timeout=60, **options)


def test_names_rights_and_a_stopped_node(queues, tmp_path, monkeypatch):
    with Cluster(1, parent=tmp_path) as alone:
        (node,) = alone.nodes
        online = "-p", node.port
        for db in (0, 1):
            with Celery(broker=f"redis://127.0.0.1:{node.port}/{db}", set_as_current=False) as app:
                app.send_task("shop.upload", ["x" * (db * 30_000_000)], queue="büro[1]")
        alone.write("XGROUP", "CREATE", "payments", "billing", "$", "MKSTREAM")
        alone.write("XADD", "payments", "*", "sum", "[red]5\x1b")
        alone.write("LPUSH", "plain", "first", "second")
        for user in ("monitor", "app"):
            alone.write("ACL", "SETUSER", user, "on", ">secret", *USERS[user].split())
        for name, db in (("büro[1]", 0), ("büro[1]", 1), ("payments (billing)", 0)):
            wait_for_queue(queues, node.port, name, db)

        tracemalloc.start()
        try:
            assert "shop.upload" in queues("büro[1]", "--db", 1, *online)
            assert tracemalloc.get_traced_memory()[1] < 10 << 20, "the job has 40 MB"
        finally:
            tracemalloc.stop()

        with monkeypatch.context() as patched:
            patched.setenv("IRONKV_PASSWORD", "secret")
            refusal = queues("payments", "--user", "monitor", *online, status=exit_status.NO_PERMISSION)
            assert "may read the keys of the queue" in refusal
            assert "sum=" in queues("payments", "--user", "app", *online)

        for source in (online, ("--from", node.data_dir)):
            if source is not online:
                alone.stop()
            assert "büro[1]" in queues(*source)
            assert "'büro[1]' --db 1 --kind 'Celery'" in queues("büro[1]", *source, status=exit_status.USAGE)
            assert "shop.upload" in queues("büro[1]", "--db", 0, *source)
            assert "has no running jobs" in queues("büro[1]", "--db", 0, "--running", *source)
            assert "keeps no failed jobs" in queues("büro[1]", "--db", 0, "--failed", *source, status=1)
            assert "did you mean 'büro[1]'?" in queues("buro[1]", *source, status=1)
            for name in ("payments", "payments (billing)"):
                assert r"sum=[red]5\x1b" in queues(name, *source)
            assert queues("plain", *source).split() == ["arguments", "first", "second"]


def test_any_address_leads_to_the_shard_of_the_queue(queues, tmp_path):
    with ShardedCluster(2, 1, parent=tmp_path) as sharded:
        second = sharded.shards["shard2"]
        second.write("HSET", "{a}:mail:meta", "version", "bullmq:6")
        second.write("HSET", "{a}:mail:7", "name", "sendReceipt")
        second.write("LPUSH", "{a}:mail:wait", "7")
        second.write("LPUSH", "a", "plain job")
        wait_for_queue(queues, sharded.nodes[0].port, "{a}:mail", 0)
        for port in (sharded.nodes[0].port, sharded.proxy().port):
            assert "sendReceipt" in queues("{a}:mail", "-p", port)
            assert "plain job" in queues("a", "-p", port)


def test_through_a_proxy_and_without_a_leader(queues, tmp_path):
    with Cluster(parent=tmp_path, settings=CALM) as cluster:
        cluster.write("XGROUP", "CREATE", "payments", "billing", "0", "MKSTREAM")
        cluster.write("XADD", "payments", "*", "sum", "5")
        port = cluster.proxy().port
        wait_for_queue(queues, port, "payments (billing)", 0)
        assert "sum=5" in queues("payments", "-p", port)
        last, *others = cluster.nodes
        for node in others:
            node.kill()
        wait_for(lambda: main(["queues", "-p", str(last.port)]), "there is no leader")
        assert "there is no leader" in queues("payments", "-p", last.port, status=1)


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("--failed", "--failed needs the name of a queue"),
        ("mail --from a -p 1", "either --from or"),
        ("mail -i key", "--identity needs --from"),
    ],
)
def test_options_without_an_effect_are_refused(queues, words, error):
    assert error in queues(*words.split(), status=exit_status.USAGE)
