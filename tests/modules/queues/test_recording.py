"""The output of `ironkv queues` in the README and the guide, from nine minutes of a virtual node.

The keys are written as the libraries write them, which test_libraries.py checks with the real ones.
"""

import argparse
import re
from pathlib import Path

import pytest

from ironkv.admin.diagnosis.judgment import ClusterFacts
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.modules.queues.cli import queues
from tests.modules.queues.watching import SECOND, declare_celery, fields

ROOT = Path(__file__).parents[3]
PAGES = ("README.md", "docs/monitoring.md")


@pytest.mark.slow
def test_the_pages_show_what_the_command_prints(
    make_cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
):
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    client = node.client()
    declare_celery(client)
    client.ask(
        "HSET bull:thumbnails:meta opts.maxLenEvents 10000", "XGROUP CREATE payments billing $ MKSTREAM"
    )
    later = (node.group.leader_time_ms() + 3_600 * SECOND) << 12
    client.ask("ZADD bull:thumbnails:delayed " + " ".join(f"{later} d{number}" for number in range(1_250)))
    client.ask("ZADD bull:thumbnails:failed 1 f1 2 f2 3 f3", "XADD payments * a 1", "XADD payments * a 2")
    client.ask("XREADGROUP GROUP billing one STREAMS payments >")
    node.client().send("XREADGROUP GROUP billing two BLOCK 0 STREAMS payments >")
    cluster.advance(25 * SECOND)
    client.ask("LPUSH celery " + " ".join(f"job{number}" for number in range(488)))
    cluster.advance(560 * SECOND)
    client.ask("LPUSH bull:thumbnails:wait " + " ".join(map(str, range(12))))
    client.ask(f"HSET bull:thumbnails:0 timestamp {node.group.leader_time_ms()}")
    for number in range(40):
        client.ask(f"LPUSH bull:thumbnails:active a{number}", f"SET bull:thumbnails:a{number}:lock a EX 30")
    cluster.advance(6 * SECOND)

    facts = ClusterFacts([NodeStatus(node.id, "", 0, fields(node, "everything", "queues"))])
    monkeypatch.setattr(queues, "access_from", lambda options: None)
    monkeypatch.setattr(queues, "read_cluster", lambda *_: facts)
    assert queues.run(argparse.Namespace(json=False)) == 0
    printed = re.sub(r" +\n", "\n", capsys.readouterr().out)
    for page in PAGES:
        assert f"$ ironkv queues\n{printed}```" in (ROOT / page).read_text(), f"{page} must show:\n{printed}"
