"""The settings of the cluster are replicated, and the last change wins."""

from itertools import permutations
from pathlib import Path
from unittest import mock

import pytest

from ironkv.config.cluster_values import ADOPTED_FILE, decoded, encoded, overrides
from ironkv.config.settings import OF_CLUSTER, ConfigError, Settings
from ironkv.config.sources import load
from ironkv.features.settings import edited_settings, in_effect
from ironkv.features.settings.ballot import Ballot
from ironkv.features.settings.edit_rules import NodeValues, adopt
from ironkv.state.tables.cluster_settings import NO_SETTINGS
from ironkv.storage.origins import write_origins
from ironkv.system.cgroups import default_maxmemory
from tests.support.settings import findings, health, shown, upgrade, with_override
from tests.support.users import ask, restart, started, valid
from tests.support.virtual_cluster import Cluster, Maker

pytestmark = pytest.mark.extended

GB = 1 << 30


@pytest.mark.parametrize("mode", ["forward", "redirect", "reject", "readonly"])
def test_one_command_at_a_follower_reaches_all_nodes(make_cluster: Maker, mode: str) -> None:
    cluster = make_cluster(3, on_follower_write=mode).boot()
    cluster.elect("node1")
    request = "CONFIG SET maxmemory 100mb maxmemory-policy allkeys-lru slowlog-max-len 7"
    assert cluster.nodes["node2"].client().ask(request) == [b"OK"]
    assert shown(cluster, "maxmemory") == [str(100 << 20)] * 3
    assert shown(cluster, "maxmemory-policy") == ["allkeys-lru"] * 3
    assert shown(cluster, "slowlog-max-len") == ["128", "7", "128"]


def test_value_survives_a_failover_and_restarts_and_reaches_a_node_that_was_down(make_cluster: Maker) -> None:
    cluster = started(make_cluster, timeout=100)
    cluster.crash("node3")
    assert ask(cluster, "CONFIG SET timeout 200") == [b"OK"]
    cluster.crash("node1")
    cluster.boot("node3").elect("node3")
    assert shown(cluster, "timeout") == ["200"] * 2
    cluster.boot("node1").advance(500)
    restart(cluster, timeout=100)
    assert shown(cluster, "timeout") == ["200"] * 3
    assert findings(cluster) == []


def test_next_request_of_a_pipeline_meets_the_value(make_cluster: Maker) -> None:
    client = started(make_cluster, 1).leader().client()
    replies = client.ask("CONFIG SET maxmemory 1", "SET k v", "CONFIG SET maxmemory 0", "SET k v")
    assert [str(reply)[:4] for reply in replies] == ["b'OK", "-OOM", "b'OK", "b'OK"]


def test_cluster_with_default_settings_logs_nothing(make_cluster: Maker) -> None:
    assert started(make_cluster).advance(1_500).leader().keyspace.tables.cluster_settings == NO_SETTINGS


@pytest.mark.parametrize("first", [{}, {"timeout": 100}])
def test_edit_needs_a_majority_and_an_old_file_follows(make_cluster: Maker, first: dict[str, int]) -> None:
    cluster = started(make_cluster, **first)
    restart(cluster, "node2", timeout=300)
    assert shown(cluster, "timeout") == [str(first.get("timeout", 0))] * 3
    ask(cluster, "CONFIG SET timeout 200")
    restart(cluster, "node3", timeout=300)
    assert shown(cluster, "timeout") == ["300"] * 3
    (finding,) = findings(cluster)
    assert finding.startswith("node1 follows the cluster, although its files have another server.timeout")


def test_command_does_not_overtake_the_votes_for_an_earlier_edit(make_cluster: Maker) -> None:
    cluster = started(make_cluster, timeout=100)
    # The command arrives before the nodes have looked at their new files.
    with (
        mock.patch.object(Ballot, "vote_if_due"),
        mock.patch.object(in_effect.SettingsInEffect, "note_adopted"),
    ):
        restart(cluster, timeout=200)
        client = cluster.leader().client().send("CONFIG SET timeout 300")
        cluster.advance(100)
    cluster.advance(2_500)
    assert client.take() == [b"OK"]
    assert shown(cluster, "timeout") == ["300"] * 3


@pytest.mark.parametrize("size", [1, 3])
def test_edit_can_be_taken_back_and_a_removed_line_gives_the_default(make_cluster: Maker, size: int) -> None:
    cluster = started(make_cluster, size, timeout=100)
    for files in ({"timeout": 200}, {"timeout": 100}, {}, {"timeout": 100}):
        restart(cluster, **files)
        assert shown(cluster, "timeout") == [str(files.get("timeout", 0))] * size


def test_single_server_has_an_edit_from_its_first_request(make_cluster: Maker) -> None:
    cluster = started(make_cluster, 1, timeout=100)
    cluster.crash("node1")
    cluster.server = {"timeout": 200}
    assert cluster.boot().nodes["node1"].settings.server.timeout == 200


def test_command_right_after_a_start_is_later_than_the_edit(make_cluster: Maker, monkeypatch) -> None:
    cluster = started(make_cluster, timeout=100)
    with monkeypatch.context() as patch:
        patch.setattr(edited_settings.Ballot, "send", lambda *_: None)
        restart(cluster, timeout=200)
        client = cluster.leader().client().send("CONFIG SET timeout 300")
        cluster.advance(100)
    cluster.advance(1_500)
    assert (client.take(), shown(cluster, "timeout")) == ([b"OK"], ["300"] * 3)


@pytest.mark.parametrize("stale", [{}, {"timeout": 100}])
def test_only_remaining_node_undoes_no_edit(make_cluster: Maker, stale: dict[str, int]) -> None:
    cluster = started(make_cluster, **stale)
    restart(cluster, "node2", "node3", timeout=200)
    for name in ("node2", "node3"):
        assert ask(cluster, f"RAFT REMOVE {name}") == [b"OK"]
        cluster.crash(name)
    restart(cluster, "node1", **stale)
    assert shown(cluster, "timeout") == ["200"]


def test_edit_of_keyspace_events_replaces_the_command(make_cluster: Maker) -> None:
    cluster = started(make_cluster, notify_keyspace_events="Kg")
    ask(cluster, "CONFIG SET notify-keyspace-events Kl")
    restart(cluster, notify_keyspace_events="Kg")
    assert shown(cluster, "notify-keyspace-events") == ["lK"] * 3
    restart(cluster, notify_keyspace_events="Ks")
    assert shown(cluster, "notify-keyspace-events") == ["sK"] * 3


def test_change_of_a_deposed_leader_reaches_the_next_one_as_a_whole(make_cluster: Maker) -> None:
    cluster = make_cluster(3, on_follower_write="forward").boot()
    client = cluster.elect("node1").client()
    cluster.isolate("node1")
    client.send("CONFIG SET timeout 9 requirepass secret")
    cluster.advance(2_000).heal(lose=True)
    cluster.advance(2_000)
    assert client.take() == [b"OK"]
    assert valid(cluster, "default", "secret", "other") == ["secret"]
    assert [node.settings.server.timeout for node in cluster.nodes.values()] == [9] * 3


def test_transaction_cannot_change_a_setting_of_the_cluster(make_cluster: Maker) -> None:
    replies = ask(started(make_cluster, 1), "MULTI", "CONFIG SET timeout 9", "EXEC", "CONFIG GET timeout")
    assert "timeout cannot be set in a transaction" in str(replies[2])
    assert replies[3] == [b"timeout", b"0"]


# -- requirepass


def test_node_that_missed_a_new_password_rejects_the_old_one(make_cluster: Maker) -> None:
    cluster = started(make_cluster, requirepass="old")
    restart(cluster, "node2", requirepass="new")
    assert valid(cluster, "default", "old", "new") == ["old"]
    client = cluster.nodes["node1"].client()
    client.ask("AUTH old")
    restart(cluster, "node3", requirepass="new")
    assert valid(cluster, "default", "old", "new") == ["new"]
    assert client.transport.aborted
    cluster.nodes["node1"].client().ask("AUTH new", "SAVE")
    cluster.advance(500).crash("node1")
    cluster.elect("node2")
    cluster.server = {"requirepass": "old"}
    assert not cluster.boot("node1").nodes["node1"].features.authorizer.accepts(b"default", b"old")
    cluster.advance(500)
    assert valid(cluster, "default", "old", "new") == ["new"]


def test_new_password_holds_at_once_after_a_restart_of_all_nodes(make_cluster: Maker) -> None:
    cluster = started(make_cluster, requirepass="old").advance(500)
    for name in cluster.names:
        cluster.nodes[name].client().ask("AUTH old", "SAVE")
        cluster.advance(200)
    for name in cluster.names:
        cluster.crash(name)
    cluster.server = {"requirepass": "new"}
    node = cluster.boot().nodes["node1"]
    assert [node.features.authorizer.accepts(b"default", each) for each in (b"old", b"new")] == [False, True]


def test_node_with_a_password_is_never_opened_by_nodes_without_one(make_cluster: Maker) -> None:
    cluster = started(make_cluster)
    restart(cluster, "node2", requirepass="new")
    assert str(cluster.nodes["node2"].client().ask("PING")[0]).startswith("-NOAUTH")


def test_empty_password_opens_all_nodes(make_cluster: Maker) -> None:
    cluster = started(make_cluster, requirepass="old")
    client = cluster.leader().client()
    client.ask("AUTH old")
    assert client.call(b"CONFIG", b"SET", b"requirepass", b"") == b"OK"
    restart(cluster, requirepass="old")
    assert [node.client().ask("PING") for node in cluster.nodes.values()] == [[b"PONG"]] * 3


def test_follower_forwards_no_plaintext_password(make_cluster: Maker, monkeypatch) -> None:
    cluster = started(make_cluster)
    frames = []
    post = cluster.post
    monkeypatch.setattr(cluster, "post", lambda *mail: (frames.append(mail[2]), post(*mail)))
    assert cluster.nodes["node2"].client().ask("CONFIG SET timeout 9 requirepass hunter2") == [b"OK"]
    assert frames
    assert not any(b"hunter2" in frame for frame in frames)
    assert valid(cluster, "default", "hunter2", "other") == ["hunter2"]
    assert "Unknown option" in ask(cluster, "AUTH hunter2", f"CONFIG SET requirepass-sha256 {'0' * 64}")[1]


# -- the machines


def test_value_must_fit_into_each_running_voter(make_cluster: Maker, monkeypatch) -> None:
    cluster = started(make_cluster)
    ballot = cluster.nodes["node3"].features.edited_settings._ballot
    vote = ballot._own()
    vote.largest_maxmemory = 64 << 20
    monkeypatch.setattr(ballot, "_own", lambda: vote)
    cluster.advance(1_500)
    assert "node3 has memory for at most 64" in ask(cluster, "CONFIG SET maxmemory 65mb timeout 9")[0]
    assert shown(cluster, "timeout") == ["0"] * 3
    cluster.crash("node3")
    cluster.leader().group.events.peer_lost("node3")
    assert ask(cluster, "CONFIG SET maxmemory 65mb") == [b"OK"]
    assert "has memory for at most" in ask(cluster, "CONFIG SET maxmemory 500000gb")[0]


def test_node_with_few_open_files_lowers_only_its_own_maxclients(make_cluster: Maker, monkeypatch) -> None:
    cluster = started(make_cluster, 1)
    monkeypatch.setattr(in_effect, "raise_open_files_limit", lambda wanted: 50)
    assert ask(cluster, "CONFIG SET maxclients 100", "CONFIG GET maxclients")[1] == [b"maxclients", b"50"]
    assert cluster.leader().keyspace.tables.cluster_settings.shared["limits.maxclients"].value == b"100"


def test_default_of_the_machine_is_no_value_of_the_files() -> None:
    assert load([], {}).given == {}
    assert load(["--maxmemory", "0", "--timeout", "0"], {}).given == {
        "limits.maxmemory": 0,
        "server.timeout": 0,
    }
    assert decoded("limits.maxmemory", None) == default_maxmemory()


def test_each_value_is_decoded_as_it_was() -> None:
    values = {key: Settings().value(key) for key in OF_CLUSTER - {"server.requirepass"}}
    assert {key: decoded(key, value) for key, value in encoded(values).items()} == values


# -- the override


def test_override_needs_no_leader_and_changes_nothing_in_the_cluster(make_cluster: Maker) -> None:
    cluster = started(make_cluster)
    ask(cluster, "CONFIG SET maxclients 1 requirepass forgotten")
    with with_override(cluster, "maxclients 10 requirepass rescue"):
        for name in cluster.names:
            cluster.crash(name)
        node = cluster.boot("node1").advance(1_000).nodes["node1"]
        clients = [node.client() for _ in range(3)]
        assert [client.ask("AUTH rescue") for client in clients] == [[b"OK"]] * 3
        cluster.boot("node2", "node3").elect("node1")
    cluster.advance(2_500)
    assert cluster.leader().keyspace.tables.cluster_settings.shared["limits.maxclients"].value == b"1"
    assert ask(cluster, "AUTH rescue", "CONFIG SET maxclients 20 requirepass repaired") == [b"OK"] * 2
    restart(cluster)
    assert valid(cluster, "default", "forgotten", "rescue", "repaired") == ["repaired"]
    assert [node.settings.limits.maxclients for node in cluster.nodes.values()] == [20] * 3


def test_doctor_names_an_override(make_cluster: Maker) -> None:
    cluster = started(make_cluster)
    with with_override(cluster, "timeout 5 notify-keyspace-events Kg"):
        restart(cluster, "node2")
    ask(cluster, "CONFIG SET timeout 9 notify-keyspace-events Kl")
    assert shown(cluster, "notify-keyspace-events") == ["lK", "gK", "lK"]
    _, differs, note = findings(cluster)
    assert differs.startswith("timeout differs: 5 on node2; 9 on node1, node3")
    assert differs.endswith("Remove the override")
    assert note.startswith(
        "node2 overrides the cluster's value of server.notify_keyspace_events, server.timeout"
    )


def test_forms_of_the_override() -> None:
    expected = {"limits.maxmemory": b"%d" % GB, "limits.maxmemory_policy_by_db": b"3 allkeys-lru"}
    text = 'maxmemory 1gb limits.maxmemory_policy_by_db "3 allkeys-lru"'
    words = ["maxmemory", "1gb", "limits.maxmemory_policy_by_db", "3 allkeys-lru"]
    assert overrides(load(["--override", *words], {})) == expected
    assert overrides(load(["--override", text], {})) == expected
    assert overrides(load([], {"IRONKV_NODE_OVERRIDE": text})) == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("maxmemory", "must be names and values"),
        ("maxmemory much", "maxmemory: argument must be a memory value"),
        ("loglevel debug", "loglevel belongs to the node"),
        ("timeout 1 hunter2 requirepass", "name 2 is no setting of the cluster"),
    ],
)
def test_invalid_override(text: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message) as raised:
        load(["--override", text], {})
    assert "hunter2" not in str(raised.value)


# -- CONFIG REWRITE


@pytest.mark.parametrize("size", [1, 3])
def test_rewritten_file_undoes_no_later_command(make_cluster: Maker, tmp_path: Path, size: int) -> None:
    cluster = started(make_cluster, size)
    file = tmp_path / "node.toml"
    file.write_text("")
    cluster.leader().settings.config_file = str(file)
    assert ask(cluster, "CONFIG SET timeout 100", "CONFIG REWRITE", "CONFIG SET timeout 200") == [b"OK"] * 3
    written = load([str(file)], {}).server.timeout
    assert written == (100 if size == 1 else 0)
    restart(cluster, timeout=written)
    assert shown(cluster, "timeout") == ["200"] * size


def test_standalone_server_takes_an_edit_back_without_its_record(make_cluster: Maker) -> None:
    cluster = started(make_cluster, 1, requirepass="first")
    restart(cluster, requirepass="second")
    (cluster.leader().persistence.directory.path / ADOPTED_FILE).unlink()
    restart(cluster, requirepass="first")
    assert valid(cluster, "default", "first", "second") == ["first"]


# -- a restore


def test_restore_applies_the_files_and_keeps_other_commands(make_cluster: Maker) -> None:
    cluster = started(make_cluster, requirepass="production", timeout=100, tcp_keepalive=100)
    ask(cluster, "AUTH production", "CONFIG SET timeout 200 maxclients 77 protected-mode no")
    for node in cluster.nodes.values():
        node.client().send("AUTH production", "SAVE")
    for node in [*cluster.advance(500).nodes.values()]:
        directory = node.persistence.directory
        cluster.crash(node.id)
        write_origins(directory.path, directory.incarnation, (), "restore1")
    cluster.server = {"requirepass": "staging", "timeout": 100}
    node = cluster.boot().nodes["node1"]
    assert not node.features.authorizer.accepts(b"default", b"production")
    assert node.settings.server.protected_mode
    cluster.elect("node1")
    assert ask(cluster, "AUTH staging", "CONFIG SET maxmemory-samples 9") == [b"OK"] * 2
    restart(cluster, requirepass="staging", timeout=100)
    assert valid(cluster, "default", "production", "staging") == ["staging"]
    for node in cluster.nodes.values():
        server, limits = node.settings.server, node.settings.limits
        assert (server.timeout, server.tcp_keepalive, server.protected_mode) == (100, 300, True)
        assert (limits.maxclients, limits.maxmemory_samples) == (77, 9)


@pytest.mark.parametrize(("third", "expected"), [("secret", ["secret"]), ("", ["secret", "anything"])])
def test_one_file_without_the_password_does_not_open_a_restored_node(
    make_cluster: Maker, third: str, expected: list[str]
) -> None:
    cluster = started(make_cluster, requirepass="secret")
    for node in [*cluster.advance(2_500).nodes.values()]:
        directory = node.persistence.directory
        cluster.crash(node.id)
        write_origins(directory.path, directory.incarnation, (), "restore1")
    cluster.boot("node1")
    cluster.server = {}
    cluster.boot("node2").elect("node1")
    assert valid(cluster.advance(2_500), "default", "secret", "anything") == ["secret"]
    cluster.server = {"requirepass": third} if third else {}
    cluster.boot("node3").advance(5_000)
    accepts = cluster.nodes["node2"].features.authorizer.accepts
    assert [each for each in ("secret", "anything") if accepts(b"default", each.encode())] == expected


@pytest.mark.parametrize("delay_ms", [0, 300])
@pytest.mark.parametrize("own", ["of the backup", "another"])
def test_password_in_one_restored_file_holds_for_that_node_alone(
    make_cluster: Maker, own: str, delay_ms: int
) -> None:
    cluster = started(make_cluster, requirepass="of the backup")
    for node in [*cluster.advance(2_500).nodes.values()]:
        directory = node.persistence.directory
        cluster.crash(node.id)
        write_origins(directory.path, directory.incarnation, (), "restore1")
        (directory.path / ADOPTED_FILE).unlink()
    cluster.server = {"requirepass": own}
    cluster.boot("node1")
    cluster.server = {}
    cluster.boot("node2")
    if delay_ms:
        cluster.elect("node1")
    cluster.advance(delay_ms).boot("node3").elect("node1")
    nodes = cluster.advance(5_000).nodes
    is_open = [nodes[name].features.authorizer.accepts(b"default", b"anything") for name in cluster.names]
    assert is_open == [False, True, True]
    assert nodes["node1"].features.authorizer.accepts(b"default", own.encode())


@pytest.mark.parametrize(("line", "expected"), [(20 << 20, 200 << 20), (50 << 20, 50 << 20)])
def test_unchanged_line_does_not_evict_restored_data(make_cluster: Maker, line: int, expected: int) -> None:
    cluster = make_cluster(3, maxmemory=20 << 20, maxmemory_policy="allkeys-lru").boot()
    cluster.elect("node1")
    ask(cluster, "CONFIG SET maxmemory 200mb maxmemory-policy noeviction")
    for name in cluster.names:
        directory = cluster.nodes[name].persistence.directory
        cluster.crash(name)
        write_origins(directory.path, directory.incarnation, (), "restore1")
        (directory.path / ADOPTED_FILE).unlink()
    cluster.limits["maxmemory"] = line
    for _ in range(2):
        cluster.boot().elect("node1")
        cluster.advance(2_500)
        assert shown(cluster, "maxmemory") == [str(expected)] * 3
        assert shown(cluster, "maxmemory-policy") == ["noeviction"] * 3
        for name in cluster.names:
            cluster.crash(name)


@pytest.mark.parametrize(
    ("lines", "command"),
    [((25, 20, 20), 60), ((20, 60, 60), 0), ((20, 0, 0), 0)],
    ids=["CONFIG SET", "files", "default"],
)
def test_one_odd_file_does_not_evict_restored_data(
    make_cluster: Maker, lines: tuple[int, ...], command: int
) -> None:
    cluster = make_cluster(3)

    def boot(name: str) -> None:
        megabytes = lines[cluster.names.index(name)]
        cluster.limits = {"maxmemory": megabytes << 20} if megabytes else {}
        cluster.limits["maxmemory_policy"] = "allkeys-lru"
        cluster.boot(name)

    for name in cluster.names:
        boot(name)
    cluster.elect("node1")
    ask(cluster, f"CONFIG SET maxmemory {command}mb" if command else "SET k v")
    before = shown(cluster.advance(2_500), "maxmemory")
    for name in cluster.names:
        directory = cluster.nodes[name].persistence.directory
        cluster.crash(name)
        write_origins(directory.path, directory.incarnation, (), "restore1")
        (directory.path / ADOPTED_FILE).unlink(missing_ok=True)
    boot("node1")
    boot("node2")
    leader = cluster.elect("node1")
    for step in range(100):
        if step == 50:
            boot("node3")
        limits = leader.settings.limits
        may_evict = limits.maxmemory_policy != "noeviction" and not leader.group.loading
        assert not may_evict or str(limits.maxmemory) == before[0]
        cluster.advance(50)
    assert shown(cluster, "maxmemory") == before
    assert shown(cluster, "maxmemory-policy") == ["allkeys-lru"] * 3


# -- an upgrade


def before_upgrade(make_cluster: Maker, *timeouts: int) -> Cluster:
    cluster = make_cluster(3)
    for name, timeout in zip(cluster.names, timeouts, strict=True):
        cluster.levels[name] = 7
        cluster.server = {"timeout": timeout}
        cluster.boot(name)
    cluster.elect("node1").client().ask("SET k v")
    return cluster


@pytest.mark.sweep
@pytest.mark.parametrize("timeouts", [(1, 1, 3), (1, 2, 3), (0, 0, 3)])
@pytest.mark.parametrize("change", ["command", "edit"])
def test_nodes_that_differ_keep_their_values_until_the_next_change(
    make_cluster: Maker, timeouts: tuple[int, ...], change: str
) -> None:
    cluster = before_upgrade(make_cluster, *timeouts)
    for name, timeout in zip(cluster.names, timeouts, strict=True):
        upgrade(cluster, name, timeout=timeout)
    restart(cluster, "node3", timeout=3)
    assert shown(cluster, "timeout") == [*map(str, timeouts)]
    (finding,) = findings(cluster)
    assert "3 on node3" in finding
    assert finding.endswith("`ironkv config set timeout VALUE`")
    if change == "command":
        ask(cluster, "CONFIG SET timeout 9")
    else:
        restart(cluster, "node1", "node2", timeout=9)
    assert shown(cluster, "timeout") == ["9"] * 3


def test_upgrade_shares_what_is_equal_and_keeps_the_commands_before_it(make_cluster: Maker) -> None:
    cluster = before_upgrade(make_cluster, 1, 1, 1)
    upgrade(cluster, "node2", timeout=1)
    upgrade(cluster, "node3", timeout=1)
    assert cluster.nodes["node2"].client().ask("CONFIG SET maxclients 77") == [b"OK"]
    assert shown(cluster, "maxclients") == ["10000", "77", "10000"]
    upgrade(cluster, "node1", timeout=1)
    assert shown(cluster, "maxclients") == ["10000", "77", "10000"]
    assert health(cluster.nodes["node2"])["settings_from_node_command"] == "limits.maxclients"
    restart(cluster, "node3", timeout=5)
    assert shown(cluster, "timeout") == ["1"] * 3


@pytest.mark.parametrize(("size", "restore_id"), [(1, ""), (3, "restore1")], ids=["alone", "restored"])
def test_command_wins_over_the_files_while_the_level_is_held(
    make_cluster: Maker, size: int, restore_id: str
) -> None:
    cluster = make_cluster(size, server={"timeout": 1})
    cluster.levels |= dict.fromkeys(cluster.names, 7)
    cluster.boot().elect("node1").client().ask("SET k v")
    for node in [*cluster.advance(500).nodes.values()]:
        directory = node.persistence.directory
        cluster.crash(node.id)
        write_origins(directory.path, directory.incarnation, (), restore_id)
    cluster.levels.clear()
    for node in cluster.boot().nodes.values():
        node.settings.cluster.hold_feature_level = True
    cluster.elect("node1")
    for node in cluster.advance(500).nodes.values():
        assert node.keyspace.feature_level == 7
        assert node.client().ask("CONFIG SET timeout 9") == [b"OK"]
    assert shown(cluster, "timeout") == ["9"] * size


def test_later_password_ends_an_empty_one_of_the_held_level(make_cluster: Maker) -> None:
    cluster = before_upgrade(make_cluster, 1, 1, 1)
    upgrade(cluster, "node1", timeout=1, requirepass="old")
    client = cluster.elect("node1").client()
    assert client.ask("AUTH old") == [b"OK"]
    for password in b"", b"new":
        assert client.call(b"CONFIG", b"SET", b"requirepass", password) == b"OK"
    assert not cluster.leader().features.in_effect.keys_to_rewrite()


# -- files that are older than the last change


def leave_alone(cluster: Cluster, name: str, **server: object) -> None:
    """Remove all other members, and restart the remaining one with these files."""
    for other in sorted({*cluster.nodes} - {name}):
        assert ask(cluster, f"RAFT REMOVE {other}") == [b"OK"]
        cluster.crash(other)
    cluster.advance(2_500)
    cluster.crash(name)
    cluster.server = server
    cluster.boot(name).advance(2_500)


@pytest.mark.sweep
@pytest.mark.parametrize("timeouts", [(3, 1, 1), (3, 2, 1), (3, 0, 0)])
@pytest.mark.parametrize("change", ["command", "edit"])
def test_node_that_differed_at_the_upgrade_undoes_no_later_change(
    make_cluster: Maker, timeouts: tuple[int, ...], change: str
) -> None:
    cluster = before_upgrade(make_cluster, *timeouts)
    for name, timeout in zip(cluster.names, timeouts, strict=True):
        upgrade(cluster, name, timeout=timeout)
    if change == "command":
        ask(cluster, "CONFIG SET timeout 9")
    else:
        restart(cluster, "node2", "node3", timeout=9)
    leave_alone(cluster, "node1", timeout=3)
    assert shown(cluster, "timeout") == ["9"]
    restart(cluster, "node1", timeout=4)
    assert shown(cluster, "timeout") == ["4"]


@pytest.mark.parametrize("restore_id", ["", "restore1"], ids=["edited", "restored"])
def test_nodes_that_join_with_old_files_undo_no_change_of_a_single_voter(restore_id: str) -> None:
    old = NodeValues(encoded({"limits.maxmemory": 20 << 20}))
    new = NodeValues(encoded({"limits.maxmemory": 60 << 20}), restore_id=restore_id)
    settings = NO_SETTINGS
    for nodes in {"node1": old}, {"node1": new}, {"node1": new, "node2": old, "node3": old}:
        settings = adopt(settings, nodes, {*nodes}, {*nodes}).settings
    assert settings.shared["limits.maxmemory"].value == new.of_files["limits.maxmemory"]


@pytest.mark.parametrize("order", [*permutations(range(3))])
@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ((b"1", b"2", b"3"), (b"1", b"2", b"3"), [b"1", b"2", b"3"]),
        ((b"1", b"1", b"1"), (None, None, b"1"), [None] * 3),
        ((b"1", b"1", b"2"), (b"1", b"1", b"2"), [b"1"] * 3),
        ((b"1", b"1", b"1"), (b"2", b"2", b"1"), [b"2"] * 3),
    ],
    ids=["all differ", "line removed", "one odd file", "edited"],
)
def test_order_of_the_votes_does_not_decide_a_restore(order, before, after, expected) -> None:
    key = "limits.maxmemory"
    names = {"0", "1", "2"}

    def votes(lines, voting, restore_id=""):
        return {str(at): NodeValues({key: lines[at]} if lines[at] else {}, {}, restore_id) for at in voting}

    settings = adopt(NO_SETTINGS, votes(before, order), names, names).settings
    for voting in order[:2], order, order:
        settings = adopt(settings, votes(after, voting, "restore1"), names, names).settings
    assert [settings.shared[key].value if key in settings.shared else own for own in after] == expected


def test_edit_of_a_minority_undoes_no_later_command(make_cluster: Maker) -> None:
    cluster = started(make_cluster, timeout=100)
    restart(cluster, "node1", timeout=300)
    ask(cluster, "CONFIG SET timeout 200")
    leave_alone(cluster, "node1", timeout=300)
    assert shown(cluster, "timeout") == ["200"]
    restart(cluster, "node1", timeout=100)
    assert shown(cluster, "timeout") == ["100"]


def test_node_that_was_down_knows_that_its_edit_is_older_than_the_command(make_cluster: Maker) -> None:
    cluster = started(make_cluster, timeout=100)
    restart(cluster, "node2", timeout=300)
    cluster.crash("node2")
    ask(cluster, "CONFIG SET timeout 200")
    cluster.boot("node2").advance(2_500)
    assert ask(cluster, "RAFT REMOVE node3") == [b"OK"]
    cluster.crash("node3")
    leave_alone(cluster, "node2", timeout=300)
    assert shown(cluster, "timeout") == ["200"]
