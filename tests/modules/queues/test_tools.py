"""Queues on real nodes: the command line, the login of the metrics, and `ironkv dump`."""

import base64
import json
import re

import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.production.node_file import USERS
from ironkv.testing import Cluster, wait_for
from tests.web.conftest import get

pytestmark = pytest.mark.system

NAME = '[red]mail"<b>'
JOB = "the content of a job"


def scraped(node, login=""):
    headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {}
    answer = get(node, "/metrics", **headers)
    assert answer.status == 200
    return answer.text


def test_who_sees_what(tmp_path, capsys, monkeypatch):
    with Cluster(1, parent=tmp_path, settings={"http": {"enabled": True}}) as cluster:
        (node,) = cluster.nodes
        cluster.write("SADD", f"_kombu.binding.{NAME}", f"{NAME}\x06\x16\x06\x16{NAME}")
        cluster.write("LPUSH", NAME, JOB, JOB + "2")
        cluster.write("ACL", "SETUSER", "monitor", "on", ">secret", *USERS["monitor"].split())
        cluster.write("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+get")
        cluster.write("ACL", "SETUSER", "anybody", "on", "nopass", "+info")
        wait_for(
            lambda: "ironkv_queues_waiting_jobs 2.0" in scraped(node), "the queue is found", 90, pause=0.3
        )

        # Protected mode or client certificates may be all that guards a user without a password.
        for login in ("", "monitor:wrong", "reader:secret", "nobody:x", "no colon", "default:x", "anybody:"):
            text = scraped(node, login)
            assert "ironkv_queues_stuck 0.0" in text
            assert "mail" not in text
        assert get(node, "/metrics", Authorization="Basic !").status == 200
        assert not [path for path in ("/status", "/health") if "mail" in get(node, path).text]
        text = scraped(node, "monitor:secret")
        assert re.search(r'\nironkv_queue_waiting_jobs\{db="0",kind="Celery",queue=".red.mail.+"\} 2.0', text)
        assert "\nironkv_queue_running_jobs{" not in text
        assert "mail" not in scraped(node)

        monkeypatch.setenv("IRONKV_PASSWORD", "secret")
        as_monitor = "--port", str(node.port), "--user", "monitor"
        assert main(["queues", *as_monitor]) == 0
        assert re.search(r'\n\[red\]mail"<b> +Celery +2 +- +- +- +- +0 ', capsys.readouterr().out)
        assert main(["queues", "--json", *as_monitor]) == 0
        printed = capsys.readouterr().out
        assert [row["waiting"] for row in json.loads(printed)["queues"]] == [2]
        assert JOB not in printed + text
        assert main(["status", *as_monitor]) == 0
        assert "i 1 queue with 2 waiting jobs: `ironkv queues" in capsys.readouterr().out

        monkeypatch.delenv("IRONKV_PASSWORD")
        assert main(["backup", str(tmp_path / "backup"), "--port", str(node.port)]) == 0
        cluster.stop()
        for source in (node.data_dir, tmp_path / "backup"):
            capsys.readouterr()
            assert main(["dump", str(source)]) == 0
            table = capsys.readouterr().out.partition("\nqueues")[2]
            assert re.search(r'\n\[red\]mail"<b> +Celery +2 ', table)
            assert "workers" not in table
