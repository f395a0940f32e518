"""The nodes' side of an archive, in virtual time: entries, marks, the lag, and what the journal keeps."""

from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from ironkv.admin.diagnosis.findings import Level
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.config.settings import Settings
from ironkv.modules.archive import checks as archive_checks
from ironkv.modules.archive.node import marks as archive_marks
from ironkv.modules.archive.store.objects import unpack_entries
from ironkv.storage.origins import Ancestry, Origin, write_origins
from ironkv.storage.snapshots.store import Manifest
from ironkv.web import metrics
from ironkv.web.node_stats import collect_stats
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode, clusters

NO_TAIL = {"trailing_log_entries": 0, "trailing_log_bytes": 0}


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Maker]:
    yield from clusters(tmp_path)


@pytest.fixture
def cluster(make: Maker) -> Cluster:
    cluster = make(snapshot=NO_TAIL).boot()
    cluster.elect().client().ask("SET a 1")
    cluster.advance(300)
    return cluster


def report(node: VirtualNode, uploaded: int = -1, needed: int = -1) -> int:
    uploaded = node.state_machine.applied if uploaded < 0 else uploaded
    assert node.client().ask(f"IRONKV ARCHIVED s3://b/p {uploaded} {max(needed, uploaded)}") == [b"OK"]
    return uploaded


def lags(cluster: Cluster) -> list[list[int]]:
    return [
        [round(each.lag_s) for each in node.parts.archives.marks.status()] for node in cluster.nodes.values()
    ]


def write_and_trim(cluster: Cluster) -> None:
    for _ in range(3):
        cluster.leader().client().ask("INCR a")
    cluster.advance(200)
    for node in cluster.nodes.values():
        node.client().ask("BGSAVE")
    cluster.advance(1000)


def status_of(node: VirtualNode) -> NodeStatus:
    info = {name: str(value) for name, value in node.features.info.fields("persistence")}
    return NodeStatus(node.id, "h", 1, info, received_us=int(node.wall_ms() * 1000))


def findings(node: VirtualNode) -> list[tuple[Level, str]]:
    return [(each.level, each.text) for each in archive_checks.judge([status_of(node)])]


def test_lag_is_zero_when_idle_and_grows_on_every_node_without_the_uploader(cluster: Cluster) -> None:
    assert lags(cluster) == [[], [], []]
    report(cluster.followers()[0])
    cluster.advance(3000)
    assert lags(cluster) == [[0], [0], [0]]
    cluster.leader().client().ask("SET b 1")
    cluster.advance(2000)
    middle = cluster.leader().state_machine.applied
    cluster.leader().client().ask("SET b 2")
    cluster.advance(1000)
    assert lags(cluster) == [[3], [3], [3]]
    report(cluster.leader(), middle)
    assert lags(cluster) == [[1], [1], [1]]
    report(cluster.leader())
    assert lags(cluster) == [[0], [0], [0]]


def test_metric_and_doctor_show_a_dead_uploader(make: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive_checks, "LAG_S", 2)
    cluster = make(1).boot()
    node = cluster.elect()
    assert findings(node) == []
    index = report(node)
    assert findings(node) == [(Level.FINE, f"s3://b/p has every write, up to entry {index}")]
    node.client().ask("SET a 1")
    cluster.advance(3000)
    assert b'ironkv_archive_lag_seconds{archive="s3://b/p"} 3.0' in metrics.render(collect_stats(node))[0]
    ((level, text),) = findings(node)
    assert level is Level.TROUBLE
    assert "is missing the writes of the last 3 s" in text
    report(node, index, index + 1)  # it begins again
    report(node)
    assert [level for level, _ in findings(node)] == [Level.FINE, Level.WARNING]


def test_journal_keeps_the_backlog_across_restarts_until_the_archive_is_forgotten(cluster: Cluster) -> None:
    uploaded = report(cluster.leader())
    write_and_trim(cluster)
    for name in cluster.names:
        cluster.crash(name)
    leader = cluster.boot().elect()
    write_and_trim(cluster)
    assert [node.journal.first_index for node in cluster.nodes.values()] == [uploaded] * 3
    assert min(lag for (lag,) in lags(cluster)) >= 2
    assert leader.client().ask(*["IRONKV FORGET-ARCHIVE s3://b/p"] * 2) == [1, 0]
    cluster.advance(500)
    assert lags(cluster) == [[], [], []]
    assert all(node.journal.first_index > uploaded + 6 for node in cluster.nodes.values())


def test_journal_keeps_the_backlog_if_a_crash_loses_the_newest_mark(cluster: Cluster) -> None:
    report(cluster.leader())
    write_and_trim(cluster)
    uploaded = report(cluster.leader())
    write_and_trim(cluster)
    for name in cluster.names:
        cluster.crash(name)
    leader = cluster.boot().elect()
    assert leader.parts.archives.marks.status()[0].uploaded < uploaded
    write_and_trim(cluster)
    assert all(node.journal.first_index <= uploaded for node in cluster.nodes.values())
    uploaded = report(leader)
    cluster.advance(1000 * archive_marks.SAVE_EVERY_S + 500)
    assert [node.journal.first_index for node in cluster.nodes.values()] == [uploaded] * 3


def test_file_that_cannot_be_written_is_logged_once(make: Maker, caplog: pytest.LogCaptureFixture) -> None:
    cluster = make(1).boot()
    node = cluster.elect()
    file = node.persistence.directory.path / "archives"
    file.mkdir()
    report(node)
    cluster.advance(2000 * archive_marks.SAVE_EVERY_S)
    assert caplog.text.count("archives cannot be written") == 1
    file.rmdir()
    cluster.advance(1000 * archive_marks.SAVE_EVERY_S)
    assert file.is_file()


@pytest.mark.parametrize("limit", ["setting", "disk"])
def test_backlog_is_dropped_at_its_limit_and_the_lag_goes_on(cluster: Cluster, limit: str) -> None:
    leader = cluster.leader()
    uploaded = report(leader)
    if limit == "setting":
        assert leader.client().ask("CONFIG SET journal.max_archive_backlog 1") == [b"OK"]
    else:
        leader.persistence.disk.space.for_followers = lambda used: False  # type: ignore[method-assign]
    write_and_trim(cluster)
    write_and_trim(cluster)
    assert leader.journal.first_index > uploaded + 1
    assert [node.journal.first_index for node in cluster.followers()] == [uploaded] * 2
    assert min(lag for (lag,) in lags(cluster)) >= 1


def test_lack_of_room_for_snapshots_gives_the_archive_no_gap(cluster: Cluster) -> None:
    leader = cluster.leader()
    uploaded = report(leader)
    write_and_trim(cluster)
    leader.persistence.snapshots.space.newest_bytes = 1 << 50
    cluster.advance(1_500)
    assert leader.persistence.lacking
    assert leader.journal.first_index == uploaded


def test_only_committed_entries_are_returned_and_a_node_says_when_it_is_cut_off(cluster: Cluster) -> None:
    leader = cluster.leader()
    applied = leader.state_machine.applied
    replies = [node.client().ask("IRONKV ENTRIES 1")[0] for node in cluster.nodes.values()]
    assert replies[0] == replies[1] == replies[2]
    assert replies[0][1:4] == [1, 1, applied]
    assert [entry.index for entry in unpack_entries(replies[0][4])] == [*range(1, applied + 1)]
    cluster.isolate(leader.id)
    leader.client().ask("SET never committed")
    cluster.advance(1000)
    client = leader.client().send(f"IRONKV ENTRIES {applied + 1}")
    cluster.advance(2000)
    ((_, is_current, _, _, packed),) = client.take()
    assert leader.core.last_index > applied
    assert (is_current, unpack_entries(packed)) == (0, [])


def test_bad_reports_and_a_damaged_file_do_no_harm(make: Maker) -> None:
    cluster = make(1).boot()
    client = cluster.elect().client()
    bad = "IRONKV ARCHIVED a,b 1 1", "IRONKV ARCHIVED a -1 1", "IRONKV ARCHIVED a 1 x", "IRONKV ENTRIES -1"
    assert all(reply.startswith("-ERR") for reply in client.ask(*bad))
    replies = client.ask(*(f"IRONKV ARCHIVED a{number} {1 << 62} 0" for number in range(9)))
    assert replies[:8] == [b"OK"] * 8
    assert "8 archives" in replies[8]
    cluster.crash("node1")
    (cluster.path / "node1" / "archives").write_text("{")
    cluster.boot().elect()
    assert lags(cluster) == [[]]


def problems(cluster: Cluster) -> list[list[str]]:
    return [[each.problem for each in node.parts.archives.marks.status()] for node in cluster.nodes.values()]


def test_configured_archive_that_nobody_writes_is_an_error_on_an_idle_cluster(
    make: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archive_marks, "UPLOADER_SILENT_S", 2.0)
    cluster = make()
    settings_of = cluster._settings

    def with_url(name: str) -> Settings:
        settings = settings_of(name)
        settings.archive.url = "s3://b/p/"
        return settings

    monkeypatch.setattr(cluster, "_settings", with_url)
    leader = cluster.boot().elect()
    assert findings(leader) == [(Level.FINE, "s3://b/p is waiting for the first snapshot to be uploaded")]
    for _ in range(2):  # before the first report, and after the last
        cluster.advance(4000)
        for node in cluster.nodes.values():
            ((level, text),) = findings(node)
            assert (level, "no uploader has reported" in text) == (Level.TROUBLE, True)
            assert b'ironkv_archive_failing{archive="s3://b/p"} 1' in metrics.render(collect_stats(node))[0]
        report(leader)
        assert problems(cluster) == [[""]] * 3


def test_failure_lasts_until_the_next_report_and_a_loss_beyond_it(cluster: Cluster) -> None:
    leader = cluster.leader()
    request = [b"IRONKV", b"ARCHIVED", b"s3://b/p", b"FAILED", b"denied\r\nloading:1"]
    assert leader.client().call(*request) == b"OK"
    write_and_trim(cluster)
    assert problems(cluster) == [["denied  loading:1"]] * 3
    assert leader.journal.first_index > 2, "an archive that has never begun keeps no entries"
    uploaded = report(leader)
    assert problems(cluster) == [[""]] * 3
    assert leader.client().ask("IRONKV ARCHIVED s3://b/p")[0][0] == uploaded
    leader.client().ask("IRONKV ARCHIVED s3://b/p LOST all")
    report(leader)
    for node in cluster.nodes.values():
        assert [level for level, _ in findings(node)] == [Level.FINE, Level.TROUBLE]


def test_failing_maintenance_is_an_error_for_as_long_as_it_is_reported(
    make: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archive_marks, "UPLOADER_SILENT_S", 2)
    cluster = make(1).boot()
    node = cluster.elect()
    report(node)
    node.client().call(b"IRONKV", b"ARCHIVED", b"s3://b/p", b"MAINTENANCE", b"merging fails: denied")
    report(node)
    assert findings(node) == [(Level.TROUBLE, "s3://b/p gets the new writes, but merging fails: denied")]
    assert b'archive_maintenance_failing{archive="s3://b/p"} 1.0' in metrics.render(collect_stats(node))[0]
    cluster.advance(2_100)
    report(node)
    assert [level for level, _ in findings(node)] == [Level.FINE]


def test_origins_reach_the_other_nodes_and_end_with_the_journal(cluster: Cluster) -> None:
    def origins() -> list[int]:
        replies = (node.client().ask("IRONKV ARCHIVED a")[0][1] for node in cluster.nodes.values())
        return [len(msgspec.json.decode(each, type=Ancestry).origins) for each in replies]

    directory = cluster.nodes["node1"].persistence.directory
    for incarnation, wanted in ((directory.incarnation + 1, 0), (directory.incarnation, 1)):
        cluster.crash("node1")
        write_origins(directory.path, incarnation, (Origin("0" * 16, 5, 1),))
        cluster.boot("node1").elect()
        cluster.advance(3000)
        assert origins() == [wanted] * 3


def test_cluster_gets_advice_until_it_has_a_backup(make: Maker) -> None:
    def advised() -> list[Level]:
        return [each.level for each in archive_checks.advise([*map(status_of, cluster.nodes.values())])]

    cluster = make(1).boot()
    client = cluster.elect().client()
    client.ask("SET a 1")
    assert advised() == [Level.ADVICE]
    client.send("IRONKV BACKUP")
    cluster.advance(500)
    index = b"%d" % Manifest.unpacked(client.take()[0][0]).index
    after = b""
    assert advised() == [Level.ADVICE], "nobody has read the backup yet"
    while records := client.call(b"IRONKV", b"RECORDS", index, after):
        after = records[-2]
    cluster.advance(100)
    cluster.crash("node1")
    cluster.boot().elect()
    assert advised() == []
