"""The section of docs/repair.md on a damaged only copy."""

import re
from pathlib import Path

import pytest

from ironkv.state.slots import slot_of
from ironkv.testing import Cluster, Server
from tests.guides.by_hand import start_as_printed
from tests.guides.history import KEYS
from tests.guides.sections import Section
from tests.programs import ANY_REDIS
from tests.support.disk_faults import flip_in

pytestmark = pytest.mark.system


def test_the_only_copy_is_damaged(cluster: Cluster, tmp_path: Path) -> None:
    section = Section("repair.md", "The only copy is damaged", cluster.directory)
    cluster.write("SET", "unlucky", "in the journal")
    cluster.write("SET", "behind", "the damage")
    cluster.wait_until_level()
    node = cluster["node1"]
    node.stop()
    cluster.kill_all()
    flip_in(node.data_dir / "snapshots" / "data.mdb", b"founded")
    flip_in(node.data_dir / "journal" / "data.mdb", b"in the journal")
    node.start()
    assert node.exit_status(60) == 70

    shown = section.run("ironkv dump $DATA/node1 --accept-loss")
    lost = re.search(
        r"warning: lost slots: (\d+)-(\d+) of database 0\nwarning: lost entries: (\d+) to", shown
    )
    assert lost is not None, shown
    start_as_printed(cluster, node, section.run("ironkv recover", typed="shop2\n"))
    expected = {**KEYS, b"founded": None, b"unlucky": None, b"behind": None}
    assert cluster.write("MGET", *expected) == [*expected.values()]
    assert slot_of(b"founded") in range(int(lost[1]), int(lost[2]) + 1)
    assert "the damage" in section.run("ironkv dump $DATA/node1 --accept-loss --log", {"812": lost[3]})

    with Server(parent=tmp_path) as server:
        client = {"redis-cli": f"{ANY_REDIS.require().program('cli')} -p {server.port}"}
        section.run("ironkv dump $DATA/node1 --accept-loss --format resp", client)
        with server.connect() as connection:
            assert connection.call("MGET", *expected) == [*expected.values()]
