"""Users from `aclfile` and `user` lines, and the names that rules may use."""

from pathlib import Path

import pytest

from ironkv.config.settings import ConfigError, Settings
from ironkv.config.sources import load
from ironkv.features.acl.acl_file import read_users
from ironkv.state.commands.acl.permissions import permissions_of
from ironkv.state.commands.acl.rules import changed
from ironkv.state.commands.table import find
from ironkv.state.tables.users import User
from tests.modules.migration.source_server import running_source
from tests.programs import REDIS, VALKEY, Release
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

USERS = "# a comment\nuser default off\nuser app on >secret ~* +@all -replicaof (+get ~x)\n"


@pytest.fixture
def aclfile(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the ACL file of all nodes that start from now on."""
    path = tmp_path / "users.acl"
    path.write_text(USERS)
    without = Cluster._settings

    def with_file(cluster: Cluster, name: str) -> Settings:
        settings = without(cluster, name)
        settings.server.aclfile = str(path)
        return settings

    monkeypatch.setattr(Cluster, "_settings", with_file)
    return path


def as_app(node: VirtualNode, *commands: str) -> list[object]:
    client = node.client().send("AUTH app secret", *commands)
    node.cluster.advance(100)
    return client.take()[1:]


def test_no_client_is_served_without_the_users(make_cluster: Maker, aclfile: Path) -> None:
    cluster = make_cluster(3).boot()
    early = cluster.nodes["node2"].client()
    assert "NOAUTH" in str(early.ask("PING")[0])
    assert early.ask("AUTH app secret") == [b"OK"]
    leader = cluster.elect("node1")
    assert as_app(leader, "ACL SETUSER bob on", "ACL USERS") == [b"OK", [b"app", b"bob", b"default"]]
    assert all(not node.keyspace.tables.users[b"default"].enabled for node in cluster.nodes.values())
    assert early.ask("ACL WHOAMI") == [b"app"]


def test_a_change_of_one_user_waits_for_those_of_the_file(make_cluster: Maker, aclfile: Path) -> None:
    cluster = make_cluster(1)
    cluster.automatic_disk = False
    node = cluster.boot().nodes["node1"]
    client = node.client().send("AUTH app secret")
    while not node.leading:
        node.finish()
        cluster.advance(10)
    client.send("ACL SETUSER bob on", "ACL USERS")
    cluster.automatic_disk = True
    cluster.advance(500)
    assert client.take() == [b"OK", b"OK", [b"app", b"bob", b"default"]]


def test_then_the_log_decides(make_cluster: Maker, aclfile: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    cluster = make_cluster(1).boot()
    assert b"users_" not in as_app(cluster.elect(), "INFO health")[0]
    assert as_app(cluster.leader(), "ACL SETUSER late on nopass") == [b"OK"]
    cluster.crash("node1")
    leader = cluster.boot().elect()
    users, info, refused = as_app(leader, "ACL USERS", "INFO health", "ACL LOAD")
    assert users == [b"app", b"default", b"late"]
    assert b"users_differing_from_file:late" in info
    assert "the users belong to the whole cluster" in str(refused)
    assert "differ from those of the cluster, and the cluster's definitions are used: late" in caplog.text
    assert as_app(leader, "ACL SAVE") == [b"OK"]
    assert b"users_" not in as_app(leader, "INFO health")[0]
    assert read_users(leader.server.settings) == leader.keyspace.tables.users


def test_deleting_the_last_user_does_not_bring_back_the_file(make_cluster: Maker, aclfile: Path) -> None:
    """These users have not come from a file, so the default user is not among them."""
    aclfile.write_text("")
    cluster = make_cluster(1).boot()
    assert cluster.elect().client().ask("ACL SETUSER app on >secret ~* +@all", "ACL SAVE") == [b"OK", b"OK"]
    cluster.crash("node1")
    leader = cluster.boot().elect()
    assert leader.client().ask("ACL DELUSER app") == [1]
    cluster.advance(500)
    assert leader.client().ask("ACL USERS") == [[b"default"]]


def test_user_lines_add_up(tmp_path: Path) -> None:
    file = tmp_path / "redis.conf"
    file.write_text('user a on ">two words" +get\nuser b on (+set ~k) alldbs\n')
    users = read_users(load([str(file), "--user c on nopass"], {}))
    assert [*users] == [b"a", b"b", b"c", b"default"]
    assert users[b"a"] == changed(User(b"a"), [b"on", b">two words", b"+get"], 4)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("user a on hunter2", ":1: rule 2: Syntax error"),
        ("user a >hunter2 +gett", ":1: +gett: Unknown command"),
        ("user a >hunter2 db=1", ":1: db=1: Syntax error"),
        ("user a\nuser a >hunter2", ":2: the user a is defined twice"),
        ("hunter2", ":1: the line must begin with `user`"),
        ("user a (>hunter2", "not closed"),
    ],
)
def test_a_wrong_file_is_refused_without_its_passwords(tmp_path: Path, text: str, said: str) -> None:
    (tmp_path / "acl").write_text(text)
    with pytest.raises(ConfigError) as caught:
        read_users(load(["--aclfile", str(tmp_path / "acl")], {}))
    assert said in str(caught.value)
    assert "hunter2" not in str(caught.value)


@pytest.mark.system
@pytest.mark.parametrize("release", [REDIS, VALKEY], ids=["redis", "valkey"])
def test_rules_may_name_all_that_the_others_have(release: Release, tmp_path: Path) -> None:
    with running_source(tmp_path, wanted=release) as server, server.connect() as client:
        names = [*client.call("COMMAND", "LIST"), *(b"@" + each for each in client.call("ACL", "CAT"))]
    changed(User(b"app"), [b"-" + name for name in names], 4)


def is_allowed(rules: str, request: str) -> bool:
    args = request.encode().split()
    user = changed(User(b"app"), rules.encode().split(), 4)
    return permissions_of(user).refusal(find(args), args) is None


FOLLOW = "IRONKV FOLLOW host 1"
EVENTS = "IRONKV CONFIG notify-keyspace-events KA"
LIMITS = "IRONKV THRESHOLDS hash-max-listpack-entries 1"


@pytest.mark.parametrize("request_", [FOLLOW, EVENTS, LIMITS])
def test_rights_to_data_do_not_allow_administration(request_: str) -> None:
    assert not is_allowed("+@read +@write +@scripting", request_)
    assert not is_allowed("+@all -@write", request_)
    assert is_allowed("+@admin", request_)
    assert is_allowed(f"+ironkv|{request_.split()[1]}", request_)


@pytest.mark.parametrize(
    ("denial", "request_"),
    [("-replicaof", FOLLOW), ("-slaveof", FOLLOW), ("-config", EVENTS), ("-config|set", LIMITS)],
)
def test_a_denied_command_of_redis_has_no_way_around_it(denial: str, request_: str) -> None:
    assert not is_allowed(f"+@all {denial}", request_)
    assert is_allowed(f"+@all {denial} +ironkv", request_)
