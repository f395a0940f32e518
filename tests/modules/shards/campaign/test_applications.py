"""The preflight check, on real applications behind a real proxy, which then grow and shrink."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.connection import info
from ironkv.state.slots import slot_of
from ironkv.testing import Cluster, Sections
from tests.applications import catalog
from tests.modules.archive.helpers import ironkv
from tests.programs import NODE, ROOT

pytestmark = pytest.mark.nightly

PROGRAMS = Path(__file__).parent / "programs"
APPLICATIONS = {
    "celery": [PROGRAMS / "celery_chords.py"],
    "rq": [PROGRAMS / "rq_burst.py"],
    "bullmq": [PROGRAMS / "bullmq.cjs"],
    "django": [catalog.PROGRAMS / "django_caches.py", "own"],
    "django-redis": [catalog.PROGRAMS / "django_caches.py", "django-redis"],
}
"""Program of each application, by the name of its user."""


def settings(name: str, *, sharded: bool) -> Sections:
    return {
        "server": {"on_follower_write": "redirect"},
        "cluster": {"enabled": True, "name": name, "secret": "s" * 32, "sharded": sharded},
    }


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Yield a cluster that is in use, and has then got `cluster.sharded`."""
    with Cluster(1, settings=settings("shard1", sharded=False)) as made:
        made.write("SET", "key", "value")
        for user in APPLICATIONS:
            made.write("ACL", "SETUSER", user, "on", ">password", "+@all", "~*", "&*")
        (node,) = made.nodes
        node.kill()
        node.settings.config.write_text(
            node.settings.config.read_text().replace("sharded = false", "sharded = true")
        )
        made.start()
        yield made


def run_applications(cluster: Cluster, *, remedy: bool) -> None:
    node = NODE.require()
    port = cluster.proxy().port

    def run(user: str) -> None:
        file, *words = APPLICATIONS[user]
        environment = {
            **os.environ,
            "URL": f"redis://{user}:password@127.0.0.1:{port}",
            "REMEDY": "yes" if remedy else "",
            "DONE": os.devnull,
            "NODE_PATH": str(ROOT / "tests/clients/node/node_modules"),
        }
        command = [node if file.suffix == ".cjs" else sys.executable, file, *words]
        done = subprocess.run(
            command, input="1\n", env=environment, capture_output=True, text=True, timeout=120, check=False
        )
        assert done.returncode == 0, f"{user}: {done.stdout[-2_000:]}{done.stderr[-4_000:]}"
        assert "CROSSSLOT" not in done.stdout + done.stderr, user  # a worker only logs some errors

    with ThreadPoolExecutor(len(APPLICATIONS)) as pool:
        list(pool.map(run, APPLICATIONS))


def report_of(cluster: Cluster, *words: str) -> Any:
    return json.loads(ironkv("shards", "check", "-p", cluster.nodes[0].port, "--json", *words).out)


def error_counts(cluster: Cluster) -> dict[str, str]:
    """Return the errors that a node has sent, apart from those with which clients ask for scripts."""
    errors = info(cluster.write("INFO", "errorstats"))
    return {name: count for name, count in errors.items() if name != "errorstat_NOSCRIPT"}


def test_check_names_each_application_until_it_has_its_remedy(cluster: Cluster) -> None:
    at = ("-p", cluster.nodes[0].port, "--yes")
    with Cluster(1, settings=settings("shard2", sharded=True)) as second:
        run_applications(cluster, remedy=False)
        refused = [each for each in report_of(cluster)["requests"] if each["error"]]
        assert {each["user"] for each in refused} == {*APPLICATIONS}
        assert all(each["keys"] for each in refused)
        stopped = ironkv("shards", "add", second.nodes[0].address, *at)
        assert (stopped.status, ironkv("shards", "--json", *at[:2]).json["shards"]) == (1, [])
        assert "BRPOP" in stopped.out

        assert report_of(cluster, "--reset")["requests"] == []
        run_applications(cluster, remedy=True)
        report = report_of(cluster)
        assert (report["ok"], report["refused"]) == (True, 0), report

        assert ironkv("shards", "add", second.nodes[0].address, *at).status == 0
        assert ironkv("shards", "rebalance", *at).status == 0
        tags = ",".join(str(slot_of(tag)) for tag in (b"celery", b"rq", b"bull"))
        assert ironkv("shards", "move", tags, "--to", "shard2", *at).status == 0
        before = [error_counts(each) for each in (cluster, second)]
        run_applications(cluster, remedy=True)
        assert [error_counts(each) for each in (cluster, second)] == before
        assert min(cluster.write("DBSIZE"), second.write("DBSIZE")) > 1

        assert ironkv("shards", "remove", "shard2", *at).status == 0
        assert ironkv("shards", "disable", *at).status == 0
    run_applications(cluster, remedy=False)
