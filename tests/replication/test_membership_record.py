"""Membership record: the file beside the data directory that names the other members."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from ironkv.config.settings import Settings, validate
from ironkv.errors import FatalError
from ironkv.raft.configuration import Configuration
from ironkv.replication.members.membership_record import MembershipRecord


def settings(path: Path, *names: str, cluster: str = "c", join: str = "", enabled: bool = True) -> Settings:
    nodes = [
        {"id": name, "host": "127.0.0.1", "port": 7000 + place, "cluster_port": 8000 + place}
        for place, name in enumerate(names)
    ]
    return validate(
        {
            "node": {"id": names[0], "data_dir": str(path / "data")},
            "server": {"port": 7000},
            "cluster": {"enabled": enabled, "name": cluster, "port": 8000, "nodes": nodes, "join": join},
        }
    )


def members(*names: str) -> Configuration:
    return Configuration(frozenset(names), cluster_id=7)


def test_record_exists_while_the_settings_lack_a_member(tmp_path: Path) -> None:
    record = MembershipRecord(settings(tmp_path, "n1", "n2"))
    record.update(members("n1", "n2"))
    assert not [*tmp_path.iterdir()]
    record.update(members("n1", "n2", "n3"))
    assert json.loads((tmp_path / "data.members" / "record").read_bytes()) == {
        "format": 1,
        "cluster": "c",
        "members": ["n1", "n2", "n3"],
    }
    assert MembershipRecord(settings(tmp_path, "n1", "n2")).others == ["n3"]
    assert MembershipRecord(settings(tmp_path, "n1", "n2", "n3")).others == []
    record.update(members("n1", "n2"))
    assert not (tmp_path / "data.members" / "record").exists()


def test_record_without_a_format_is_read_and_an_unknown_format_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "data.members" / "record"
    file.parent.mkdir()
    file.write_text('{"cluster": "c", "members": ["n1", "n2"]}')
    assert MembershipRecord(settings(tmp_path, "n1")).others == ["n2"]
    file.write_text('{"format": 2, "cluster": "c", "voters": ["n1", "n2"]}')
    with pytest.raises(FatalError, match="has format 2, but this version of IronKV reads format 1"):
        MembershipRecord(settings(tmp_path, "n1"))


def test_configuration_of_an_empty_log_changes_no_record(tmp_path: Path) -> None:
    MembershipRecord(settings(tmp_path, "n1")).update(members("n1", "n2"))
    again = MembershipRecord(settings(tmp_path, "n1"))
    again.update(Configuration(frozenset({"n1"})))
    assert MembershipRecord(settings(tmp_path, "n1")).others == ["n2"]


def test_recovering_node_keeps_the_record(tmp_path: Path) -> None:
    """It receives the oldest entries first, and with them the configuration of the founders."""
    record = MembershipRecord(settings(tmp_path, "n1"))
    record.update(members("n1", "n2"))
    record.update(members("n1"), recovering=True)
    assert MembershipRecord(settings(tmp_path, "n1")).others == ["n2"]


def test_record_of_another_cluster_counts_for_nothing(tmp_path: Path) -> None:
    MembershipRecord(settings(tmp_path, "n1")).update(members("n1", "n2"))
    assert MembershipRecord(settings(tmp_path, "n1", cluster="other")).others == []


def test_record_that_cannot_be_written_or_read_is_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "data.members" / "record"
    file.parent.mkdir()
    file.write_text("{")
    record = MembershipRecord(settings(tmp_path, "n1"))
    assert "record cannot be read" in caplog.text
    file.unlink()
    file.mkdir()
    record.update(members("n1", "n2"))
    assert "add `join` to this node's settings" in caplog.text


def test_node_with_join_needs_no_record(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """With an empty directory, it joins again. So a directory that it cannot write to is no problem."""
    (tmp_path / "data.members").touch()
    MembershipRecord(settings(tmp_path, "n3", join="127.0.0.1:7000")).update(members("n1", "n2", "n3"))
    assert "cannot be written" not in caplog.text


def test_standalone_node_waits_for_no_members(tmp_path: Path) -> None:
    """It starts with an empty directory, and a cluster has left its record beside that."""
    MembershipRecord(settings(tmp_path, "n1")).update(members("n1", "n2"))
    assert MembershipRecord(settings(tmp_path, "n1", enabled=False)).others == []


@pytest.mark.parametrize(
    ("data_dir", "record"),
    [("/", "/.members/record"), ("/data/", "/data.members/record"), ("/data/a/..", "/data.members/record")],
)
def test_record_is_beside_every_kind_of_path(data_dir: str, record: str) -> None:
    given = settings(Path("/"), "n1")
    given.node.data_dir = data_dir
    assert MembershipRecord(given).path == Path(record)
