"""`ironkv recover`: a cluster of one node from a surviving directory, and only after a confirmation."""

import json
from pathlib import Path

import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.offline import create
from ironkv.errors import FatalError
from ironkv.testing import Cluster, wait_for
from ironkv.testing.workspace import wait_until_loaded
from tests.cli.conftest import Builder, fill


@pytest.mark.system
def test_one_of_three_nodes_becomes_a_new_cluster(tmp_path: Path) -> None:
    with Cluster(3) as cluster:
        leader = cluster.wait_for_leader()
        with leader.connect() as client:
            client.pipeline([("RPUSH", "acknowledged", number) for number in range(500)])
        cluster.wait_until_level()
        left, *lost = cluster.nodes
        cluster.kill_all()
        new = cluster.directory / "new"
        assert main(["recover", str(left.data_dir), "--into", str(new), "--cluster", "again", "--yes"]) == 0
        left.command += ("--dir", str(new), "--cluster.name", "again")
        left.start()
        cluster.nodes = [left]
        found = cluster.write("LRANGE", "acknowledged", 0, -1)
        assert found == [b"%d" % number for number in range(500)]
        lost[0].start()  # it waits for members of the old cluster
        cluster_settings = {"name": "again"}
        newcomer = cluster.newcomer("node4", left, cluster_settings)
        newcomer.start()
        cluster.nodes.append(newcomer)

        def votes() -> bool:
            with left.connect() as client:
                members = client.call("RAFT", "MEMBERS")
            assert isinstance(members, list)
            return sum(b"voter" in each for each in members) == 2  # type: ignore[operator, misc]

        wait_for(votes, "the new node votes")
        assert cluster.write("LLEN", "acknowledged") == 500
        wait_until_loaded(lost[0])
        with lost[0].connect(1.0) as client, pytest.raises(TimeoutError):
            client.call("LLEN", "acknowledged")
        refusal = "it belongs to another cluster than 'again'"
        wait_for(lambda: refusal in left.log_tail(200), "the old node was turned away")
        # An old directory is refused under the new cluster name, too.
        file = lost[1].settings.config
        file.write_text(file.read_text().replace('name = "ironkv-throwaway"', 'name = "again"'))
        lost[1].start()
        assert lost[1].exit_status(60) == 70
        assert "belongs to cluster 'ironkv-throwaway'" in lost[1].log_tail()
        with left.connect() as client:
            members = client.call("RAFT", "MEMBERS")
        assert all(node.id not in str(members) for node in lost)
        cluster.nodes += lost


@pytest.mark.system
def test_possibly_committed_entries_are_kept(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    builder = Builder(tmp_path / "old", "n1", ("n1", "n2", "n3"))
    builder.write("SET a 1")
    builder.write("SET b 2", commit=False)
    builder.crash()
    words = [str(tmp_path / "old"), "--into", str(tmp_path / "new"), "--cluster", "c2", "--json"]
    assert main(["recover", *words, "--dry-run"]) == 0
    facts = json.loads(capsys.readouterr().out)
    assert (facts["last entry"], facts["keys"], facts["other nodes"]) == (2, 2, ["n2", "n3"])
    assert facts["unconfirmed entries"] >= 1
    assert not (tmp_path / "new").exists()
    assert main(["recover", *words, "--yes"]) == 0
    capsys.readouterr()
    assert main(["recover", *words, "--yes"]) == 1, "what is there is not touched"
    assert "is not empty. It holds the data of a node: choose a new directory" in capsys.readouterr().err


@pytest.mark.system
@pytest.mark.parametrize(("typed", "status"), [("c2\n", 0), ("yes\n", 1), ("", 1)])
def test_recovery_needs_a_typed_confirmation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, typed: str, status: int
) -> None:
    builder = Builder(tmp_path / "old", "n1", ("n1", "n2", "n3"))
    builder.write("SET a 1")
    builder.crash()

    def answer(question: str) -> str:
        if not typed:
            raise EOFError
        return typed

    monkeypatch.setattr("builtins.input", answer)
    words = [str(tmp_path / "old"), "--into", str(tmp_path / "new"), "--cluster", "c2"]
    assert main(["recover", *words]) == status
    assert (tmp_path / "new").exists() == (status == 0)


@pytest.mark.system
def test_damaged_directory_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    builder = Builder(tmp_path / "old", "n1", ("n1", "n2", "n3"))
    fill(builder)
    builder.crash()
    words = [str(tmp_path / "old"), "--into", str(tmp_path / "new"), "--cluster", "c2", "--yes"]
    for part in ("journal", "snapshots"):
        file = tmp_path / "old" / part / "data.mdb"
        whole = file.read_bytes()
        for damaged in (whole[: 3 * 4096], flipped(whole, part)):
            file.write_bytes(damaged)
            assert main(["recover", *words]) == 70
            assert "damaged" in capsys.readouterr().err
            assert [path.name for path in tmp_path.iterdir()] == ["old"]
        file.write_bytes(whole)
    assert main(["recover", *words]) == 0


def flipped(whole: bytes, part: str) -> bytes:
    """Change a letter in the last entry or in every image, and in LMDB's old copies of them."""
    word = b"behind" if part == "journal" else b"value"
    assert word in whole
    return whole.replace(word, word[:-1] + b"_")


@pytest.mark.system
def test_failed_verification_removes_the_new_directory(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    builder = Builder(tmp_path / "old", "n1", ("n1", "n2", "n3"))
    fill(builder)
    builder.crash()

    def forgetful(path: Path, *others: object) -> None:
        raise FatalError("the new snapshot holds another state")

    monkeypatch.setattr(create, "verify_parts", forgetful)
    words = [str(tmp_path / "old"), "--into", str(tmp_path / "new"), "--cluster", "c2", "--yes"]
    assert main(["recover", *words]) == 70
    assert "another state" in capsys.readouterr().err
    assert [path.name for path in tmp_path.iterdir()] == ["old"]


def test_json_output_needs_yes_instead_of_a_question(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    words = [str(tmp_path / "old"), "--into", str(tmp_path / "new"), "--cluster", "c2", "--json"]
    assert main(["recover", *words]) == 64
    styled = capsys.readouterr()
    assert (styled.out, "--yes" in styled.err) == ("", True)


@pytest.mark.system
def test_invalid_sources_and_cluster_names_are_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    builder = Builder(tmp_path / "old", "n1", ("n1", "n2", "n3"))
    into = ["--into", str(tmp_path / "new"), "--yes", "--cluster"]
    assert main(["recover", str(tmp_path / "old"), *into, "c2"]) == 69, "in use"
    builder.crash()
    assert main(["recover", str(tmp_path / "old"), *into, "c"]) == 1, "the same name"
    assert main(["recover", str(tmp_path / "old"), *into, "c2"]) == 1, "nothing in it"
    assert main(["recover", str(tmp_path / "none"), *into, "c2"]) == 66
    assert "holds no entries" in capsys.readouterr().err
    assert not (tmp_path / "new").exists()


@pytest.mark.system
def test_unchanged_file_undoes_no_config_set(tmp_path: Path) -> None:
    with Cluster(3, parent=tmp_path) as cluster:
        left = cluster.nodes[0]
        left.stop()
        left.command += ("--timeout", "300")
        left.start()
        cluster.write("SET", "k", "v")
        wait_for(lambda: (left.data_dir / "adopted-settings").exists(), "the node has noted its value")
        cluster.write("CONFIG", "SET", "timeout", "200")
        cluster.wait_until_level()
        cluster.kill_all()
        new = cluster.directory / "new"
        assert main(["recover", str(left.data_dir), "--into", str(new), "--cluster", "again", "--yes"]) == 0
        left.command += ("--dir", str(new), "--cluster.name", "again")
        left.start()
        cluster.nodes = [left]
        cluster.write("SET", "k", "v")
        assert cluster.write("CONFIG", "GET", "timeout") == [b"timeout", b"200"]
