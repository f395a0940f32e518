"""ACLs on replicated nodes: passwords, users, permissions, and attempts to bypass them."""

from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.config import sources
from ironkv.features.acl.protected_mode import DENIED
from ironkv.server.connection import Connection
from ironkv.state.keyspace import slot_codec
from tests.support.virtual_cluster import Client, Cluster, Maker, Transport, VirtualNode

NOAUTH = "-NOAUTH Authentication required."
HASH_OF_PW = b"30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4"


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    return make_cluster().boot()


@pytest.fixture
def leader(cluster: Cluster) -> VirtualNode:
    return cluster.elect()


def login(node: VirtualNode, user: str) -> Client:
    client = node.client()
    assert client.ask(f"AUTH {user} pw") == [b"OK"]
    return client


def make(node: VirtualNode, user: str, rule: str) -> Client:
    """Create a user and return a client that is logged in as it."""
    assert node.client().ask(f"ACL SETUSER {user} on >pw {rule}") == [b"OK"]
    return login(node, user)


def test_denied_commands_keep_their_place_in_a_pipeline(leader: VirtualNode) -> None:
    bob = make(leader, "bob", "~a* +@all -incr")
    replies = bob.ask(
        "SET a 1", "SET b 1", "GET a", "INCR a", "GET zz", "NOPE", "GET", "SET a2 x", "MGET a a2"
    )
    assert replies == [
        b"OK",
        "-NOPERM No permissions to access a key",
        b"1",
        "-NOPERM User bob has no permissions to run the 'incr' command",
        "-NOPERM No permissions to access a key",
        "-ERR unknown command 'NOPE'",
        "-ERR wrong number of arguments for 'get' command",
        b"OK",
        [b"1", b"x"],
    ]
    assert bob.ask("ACL WHOAMI", "GET a") == [b"bob", b"1"]
    assert leader.client().ask("EXISTS b") == [0]


def test_pipelines_of_one_command_check_permissions(leader: VirtualNode) -> None:
    """Such pipelines take a fast path if no user is restricted."""
    bob = make(leader, "bob", "~a* +@all")
    assert bob.ask(*["SET b 1"] * 50) == ["-NOPERM No permissions to access a key"] * 50
    assert bob.ask(*["SET a 1"] * 50) == [b"OK"] * 50
    assert bob.ask(*["GET b"] * 50) == ["-NOPERM No permissions to access a key"] * 50
    assert bob.ask(*["PING"] * 2000) == [b"PONG"] * 2000


def test_transactions(leader: VirtualNode) -> None:
    bob = make(leader, "bob", "~a* +@all")
    assert bob.ask("MULTI", "SET a 1", "SET b 1", "EXEC", "EXISTS a") == [
        b"OK",
        b"QUEUED",
        "-NOPERM No permissions to access a key",
        "-EXECABORT Transaction discarded because of previous errors.",
        0,
    ]
    assert bob.ask("MULTI", "SET a 1", "SET a1 1") == [b"OK", b"QUEUED", b"QUEUED"]
    leader.client().ask("ACL SETUSER bob resetkeys ~a1")
    (replies,) = bob.ask("EXEC")
    assert replies[1] == b"OK"
    assert str(replies[0]).startswith("-NOPERM ACLs rules changed") or "ACLs rules changed" in str(replies[0])
    assert leader.client().ask("EXISTS a", "EXISTS a1") == [0, 1]
    assert bob.ask("WATCH b") == ["-NOPERM No permissions to access a key"]


def ask(client: Client, *words: str) -> list[Any]:
    """Send one request and return all pending replies. Words may contain spaces."""
    client.raw(encode(words))
    client.node.cluster.settle()
    return client.take()


def script(client: Client, text: str, *keys: str, command: str = "EVAL") -> list[Any]:
    client.take()
    return ask(client, command, text, str(len(keys)), *keys)


def test_denials_within_scripts_are_logged(leader: VirtualNode) -> None:
    bob = make(leader, "bob", "~a* +@all -incr")
    script(bob, "redis.pcall('GET','b') redis.pcall('GET','b') return redis.call('INCR','a')")
    log, info = leader.client().ask("ACL LOG", "INFO stats")
    assert [entry[1:8:2] for entry in log] == [[1, b"command", b"lua", b"incr"], [2, b"key", b"lua", b"b"]]
    assert b"acl_access_denied_cmd:1\r\nacl_access_denied_key:2\r\n" in info


def test_scripts(cluster: Cluster, leader: VirtualNode) -> None:
    """The node that runs a script checks permissions, and all replicas get the same state."""
    bob = make(leader, "bob", "~a* +@all -incr")
    (reply,) = script(bob, "redis.call('SET','a','1') return redis.call('SET','b','1')")
    assert "NOPERM ACL failure in script: No permissions to access a key" in str(reply)
    (reply,) = script(bob, "return redis.call('INCR','a')")
    assert "User bob has no permissions to run the 'incr' command" in str(reply)
    (reply,) = script(bob, "return redis.call('GET','b')", command="EVAL_RO")
    assert "NOPERM" in str(reply)
    assert script(bob, "return redis.call('GET',KEYS[1])", "a") == [b"1"]
    for call, allowed in {
        "'GET','a'": 1, "'get','b'": None, "'INCR','a'": None, "'SET','a',1": 1,
        "'CONFIG','GET','*'": 1, "'MSET'" + ",'a'" * 40: 1, "'MSET'" + ",'b','a'" * 20: None,
    }.items():  # fmt: skip
        for command in ("EVAL", "EVAL_RO"):
            assert script(bob, f"return redis.acl_check_cmd({call})", command=command) == [allowed], call
    assert script(leader.client(), "return redis.acl_check_cmd('INCR','b')") == [1]
    assert script(bob, "return redis.call('GET','a')", command="EVAL_RO") == [b"1"]
    assert script(bob, "return 1", "b") == ["-NOPERM No permissions to access a key"]
    bob.send("MULTI")
    script(bob, "return redis.call('SET','b','1')")
    assert "NOPERM" in str(bob.ask("EXEC")[0])
    assert leader.client().ask("EXISTS b", "GET a") == [0, b"1"]
    cluster.advance(100)
    assert len({slot_codec.digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}) == 1
    assert script(leader.client(), "return redis.call('SET','b','1')") == [b"OK"]


def test_scripts_of_restricted_users_wait_for_the_end_of_a_pause(leader: VirtualNode) -> None:
    bob = make(leader, "bob", "~a* +@all")
    assert leader.client().ask("CLIENT PAUSE 100 WRITE") == [b"OK"]
    assert script(bob, "return redis.call('SET','a','1')") == []
    leader.cluster.advance(200)
    assert bob.take() == [b"OK"]


def test_sort_reads_only_keys_that_its_user_may_read(leader: VirtualNode) -> None:
    """The selector that allows SORT must also allow reading every key. Another selector does not suffice."""
    leader.client().ask("RPUSH foo 1", "SET secret1 s")
    pry = "SORT foo BY nosort GET secret*"
    for rule, allowed in {
        "-@all +sort ~foo (+exists ~*)": False,
        "-@all +sort ~foo (+sort ~bar %R~*)": True,
        "-@all +sort ~foo (+sort %R~fo*)": False,
    }.items():
        bob = make(leader, "bob", f"reset {rule} on >pw +eval")
        (reply,) = bob.ask(pry)
        words = ", ".join(f"'{word}'" for word in pry.split())
        (scripted,) = script(bob, f"return redis.call({words})")
        if allowed:
            assert reply == scripted == [b"s"], rule
        else:
            denied = "-ERR GET option of SORT denied due to insufficient ACL permissions."
            assert reply == denied, rule
            assert str(scripted).startswith(denied), rule
            assert bob.ask("SORT foo GET #") == [denied], rule


def test_sort_does_not_overwrite_read_only_keys(leader: VirtualNode) -> None:
    leader.client().ask("RPUSH foo 2 1", "GEOADD places 1 1 m", "SET x 1")
    bob = make(leader, "bob", "+@all %R~foo %R~places %W~x")
    assert bob.ask(
        "SORT foo STORE foo", "GEORADIUS places 1 1 10 m STORE x STORE places", "SORT foo STORE x"
    ) == [
        "-NOPERM No permissions to access a key",
        "-NOPERM No permissions to access a key",
        2,
    ]


def test_channel_permissions(leader: VirtualNode) -> None:
    bob = make(leader, "bob", "&news.* ~* +@all")
    no = "-NOPERM No permissions to access a channel"
    assert bob.ask("PUBLISH other x", "PUBLISH news.a x", "SUBSCRIBE news.a other", "PSUBSCRIBE *") == [
        no,
        0,
        no,
        no,
    ]
    assert bob.ask("SUBSCRIBE news.a")[0][0] == b"subscribe"
    leader.client().ask("ACL SETUSER bob resetchannels")
    assert bob.transport.aborted, "who may not listen any more is let go"


def test_deleting_a_user_closes_its_connections(leader: VirtualNode) -> None:
    bob = make(leader, "bob", "~* &* +@all")
    assert leader.client().ask("ACL DELUSER bob nobody") == [1]
    assert bob.transport.aborted
    carl = make(leader, "carl", "~* &* +@all")
    assert carl.ask("ACL DELUSER carl") == [1]
    assert carl.transport.closed


def test_users_are_replicated_and_survive_restarts(cluster: Cluster, leader: VirtualNode) -> None:
    leader.client().ask("ACL SETUSER bob on >pw ~a* +@read", "SET a 1")
    cluster.advance(100)
    for node in cluster.nodes.values():
        assert node.client().ask("ACL USERS") == [[b"bob", b"default"]]
    follower = cluster.followers()[0]
    assert str(follower.client().ask("ACL SETUSER eve on nopass")[0]).startswith("-NOTLEADER")
    cluster.crash(leader.id)
    heir = cluster.elect()
    assert login(heir, "bob").ask("GET a", "SET a 2") == [
        b"1",
        "-NOPERM User bob has no permissions to run the 'set' command",
    ]
    for node in [*cluster.nodes]:
        cluster.crash(node)
    cluster.boot()
    assert login(cluster.elect(), "bob").ask("GET a", "GET b")[1].startswith("-NOPERM")  # type: ignore[attr-defined]


def test_the_journal_has_no_plaintext_passwords(cluster: Cluster, leader: VirtualNode) -> None:
    leader.client().ask("ACL SETUSER bob on >VerySecret1", "MULTI", "ACL SETUSER eve >VerySecret2", "EXEC")
    leader.client().ask("CONFIG SET requirepass VerySecret3")
    cluster.advance(100)
    for path in cluster.path.rglob("*.mdb"):
        assert b"VerySecret" not in path.read_bytes()


# -- the default user's password


def test_requirepass_by_config_set(cluster: Cluster, leader: VirtualNode) -> None:
    admin = leader.client()
    assert admin.ask("CONFIG SET requirepass pw", "CONFIG GET requirepass", "PING") == [
        b"OK", [b"requirepass", b"pw"], b"PONG",
    ]  # fmt: skip
    cluster.advance(100)
    for node in cluster.nodes.values():
        stranger = node.client()
        assert stranger.ask("GET a", "NOPE", "PING", "MULTI", "CONFIG GET *", "AUTH no", "AUTH pw") == [
            NOAUTH, "-ERR unknown command 'NOPE'", NOAUTH, NOAUTH, NOAUTH,
            "-WRONGPASS invalid username-password pair or user is disabled.", b"OK",
        ]  # fmt: skip
    assert leader.client().ask("HELLO 3")[0].startswith("-NOAUTH HELLO must be called")  # type: ignore[attr-defined]
    greeting: Any = leader.client().ask("HELLO 3 AUTH default pw", "GET a")
    assert greeting[1] is None
    assert admin.ask("RESET", "PING", "AUTH pw", "CONFIG GET requirepass") == [
        b"RESET", NOAUTH, b"OK", [b"requirepass", b"pw"],
    ]  # fmt: skip
    assert ask(admin, "CONFIG", "SET", "requirepass", "") == [b"OK"]
    assert leader.client().ask("PING") == [b"PONG"]


def test_requirepass_in_the_settings(leader: VirtualNode) -> None:
    leader.settings.server.requirepass = "pw"
    assert leader.client().ask("PING", "AUTH pw", "PING") == [NOAUTH, b"OK", b"PONG"]
    client = leader.client()
    assert client.ask("AUTH pw", "ACL SETUSER default -flushall") == [b"OK", b"OK"]
    assert client.ask("FLUSHALL") == ["-NOPERM User default has no permissions to run the 'flushall' command"]
    assert leader.client().ask("PING") == [NOAUTH], "a rule without a password does not open it"
    assert client.ask("ACL SETUSER default resetpass >other") == [b"OK"]
    assert leader.client().ask("AUTH pw", "AUTH other") == [
        "-WRONGPASS invalid username-password pair or user is disabled.", b"OK",
    ]  # fmt: skip


def test_unauthenticated_requests_are_limited_in_size(leader: VirtualNode) -> None:
    leader.client().ask("CONFIG SET requirepass pw")
    big = b"*2\r\n$3\r\nGET\r\n$16385\r\n"
    many = b"*11\r\n"
    for data, complaint in ((big, "bulk length"), (many, "multibulk length")):
        client = leader.client()
        client.raw(data)
        assert client.ask("PING") == [f"-ERR Protocol error: unauthenticated {complaint}"]
    client = leader.client()
    client.raw(b"AUTH pw\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$20000\r\n" + b"x" * 20_000 + b"\r\nPING\r\n")
    assert client.ask("STRLEN k") == [b"OK", b"OK", b"PONG", 20_000]


def test_disabled_users_stay_connected_but_cannot_log_in(leader: VirtualNode) -> None:
    bob = make(leader, "bob", "~* +@all")
    leader.client().ask("ACL SETUSER bob off")
    assert bob.ask("PING") == [b"PONG"], "as in Redis, who is in stays in"
    assert "-WRONGPASS" in str(leader.client().ask("AUTH bob pw"))


def test_every_user_may_ask_for_maintenance_notifications(leader: VirtualNode) -> None:
    request = "CLIENT MAINT_NOTIFICATIONS ON"
    assert make(leader, "bob", "~a* +get").ask(request) == [b"OK"]
    assert leader.client().ask("ACL LOG", "ACL SETUSER default resetpass >pw") == [[], b"OK"]
    assert "NOAUTH" in leader.client().ask(request)[0]


def test_acl_log(leader: VirtualNode) -> None:
    bob = make(leader, "bob", "~a* +get")
    bob.ask("SET a 1", "SET a 2", "GET b", "AUTH bob no")
    entries: Any = leader.client().ask("ACL LOG")[0]
    found = [dict(zip(entry[::2], entry[1::2], strict=True)) for entry in entries]
    assert [(e[b"reason"], e[b"object"], e[b"count"], e[b"username"]) for e in found] == [
        (b"auth", b"AUTH", 1, b"bob"), (b"key", b"b", 1, b"bob"), (b"command", b"set", 2, b"bob"),
    ]  # fmt: skip
    assert b"user=bob" in found[0][b"client-info"]
    assert leader.client().ask("ACL LOG RESET", "ACL LOG") == [b"OK", []]


def test_loading_nodes_reject_commands_that_need_permissions(leader: VirtualNode) -> None:
    """Every new client is then the default user, whose password the node does not know yet."""
    leader.client().ask("ACL SETUSER default resetpass >pw")
    users = dict(leader.keyspace.tables.users)
    leader.keyspace.tables.users.clear()
    leader.load_again()
    for line in (
        "MONITOR", "SUBSCRIBE news", "PSUBSCRIBE *", "SSUBSCRIBE a", "PUBLISH news x", "ACL LIST",
        "CONFIG GET *", "CONFIG SET timeout 1", "SLOWLOG GET", "WATCH a", "CLIENT LIST", "CLIENT KILL ID 1",
        "CLIENT TRACKING ON BCAST",
    ):  # fmt: skip
        assert leader.client().ask(line) == ["-LOADING Redis is loading the dataset in memory"], line
    stranger = leader.client()
    began, queued, ended = stranger.ask("MULTI", "CONFIG SET timeout 1", "EXEC")
    assert (began, queued[:8], ended[:10]) == (b"OK", "-LOADING", "-EXECABORT")
    assert stranger.ask("ECHO a", "ACL WHOAMI", "CLIENT SETNAME me") == [b"a", b"default", b"OK"]
    assert b"loading:1" in stranger.ask("INFO persistence")[0]
    leader.keyspace.tables.users = users
    leader.group.serve()
    assert stranger.ask("PING", "AUTH pw", "PING") == [NOAUTH, b"OK", b"PONG"]


def test_outdated_passwords_are_rejected_after_recovery(leader: VirtualNode) -> None:
    """The cluster's password replaces that of the settings.

    A loading node does not check the passwords that the log gave to users, because they may be outdated.
    """
    leader.client().ask("ACL SETUSER default resetpass >pw", "ACL SETUSER bob on >old ~* +@all")
    users = dict(leader.keyspace.tables.users)
    leader.settings.server.requirepass = "setting"
    del leader.keyspace.tables.users[b"default"]
    leader.load_again()
    early = leader.client()
    bob = leader.client()
    assert early.ask("ECHO a", "AUTH setting", "ECHO a") == [NOAUTH, b"OK", b"a"]
    assert bob.ask("AUTH bob old") == ["-LOADING Redis is loading the dataset in memory"]
    leader.keyspace.tables.users = users
    leader.group.serve()
    assert early.ask("PING", "AUTH setting") == [
        NOAUTH,
        "-WRONGPASS invalid username-password pair or user is disabled.",
    ]
    assert early.ask("AUTH pw", "PING") == [b"OK", b"PONG"]
    assert leader.client().ask("AUTH bob old", "PING") == [b"OK", b"PONG"]


def test_a_restarted_node_replies_loading_instead_of_wrongpass(cluster: Cluster, leader: VirtualNode) -> None:
    """The password may have changed meanwhile, and clients give up for good after WRONGPASS."""
    admin = leader.client()
    admin.ask("ACL SETUSER bob on >old ~* +@all")
    name = next(name for name in cluster.nodes if name != leader.id)
    cluster.crash(name)
    admin.ask("ACL SETUSER bob resetpass >new")
    bob = cluster.boot(name).nodes[name].client()
    assert bob.ask("AUTH bob new") == ["-LOADING Redis is loading the dataset in memory"]
    cluster.advance(1000)
    assert bob.transport.closed, "later requests would run as the default user"
    assert cluster.nodes[name].client().ask("AUTH bob new", "AUTH bob old") == [
        b"OK",
        "-WRONGPASS invalid username-password pair or user is disabled.",
    ]


def test_a_login_lasts_if_recovery_finds_no_other_password(leader: VirtualNode) -> None:
    leader.settings.server.requirepass = "setting"
    leader.load_again()
    early = leader.client()
    assert early.ask("AUTH setting") == [b"OK"]
    leader.group.serve()
    assert early.ask("PING") == [b"PONG"]


@pytest.mark.parametrize(("host", "served"), [("127.0.0.9", True), ("::1", True), ("::ffff:127.0.0.1", True),
    ("192.0.2.7", False), ("fe80::1%eth0", False), ("2001:db8::1", False)])  # fmt: skip
def test_protected_mode(leader: VirtualNode, host: str, served: bool) -> None:
    client = leader.client()

    def come() -> Transport:
        transport = Transport()
        transport.peer = (host, 5555)
        Connection(leader.server).connection_made(transport)  # type: ignore[arg-type]
        return transport

    assert (come().sent, come().closed) == ((b"", False) if served else (DENIED, True))
    # There may be a password. A client that has it must not be told that there is none.
    leader.load_again()
    assert come().sent == (b"" if served else b"-LOADING Redis is loading the dataset in memory\r\n")
    leader.group.serve()
    client.ask("CONFIG SET requirepass pw")
    assert not come().closed
    ask(client, "CONFIG", "SET", "requirepass", "")
    client.ask("CONFIG SET protected-mode no")
    assert not come().closed


@pytest.mark.parametrize("password", ["", "in the settings", "stored"])
def test_password_of_the_tools_does_not_open_a_node(
    leader: VirtualNode, password: str, caplog: pytest.LogCaptureFixture
) -> None:
    assert sources.load([], {"IRONKV_PASSWORD": "pw"}).has_password_variable
    assert not sources.load([], {"IRONKV_PASSWORD": ""}).has_password_variable
    local = leader.client()
    assert local.ask("CONFIG SET protected-mode no") == [b"OK"]  # as in the container image
    if password == "stored":
        assert local.ask("CONFIG SET requirepass pw") == [b"OK"]
    elif password:
        leader.settings.server.requirepass = "pw"
    leader.settings.has_password_variable = True
    leader.cluster.advance(2_500)

    remote = Transport()
    remote.peer = ("192.0.2.7", 5555)
    Connection(leader.server).connection_made(remote)  # type: ignore[arg-type]
    assert not leader.client().transport.closed
    if password:
        assert not remote.closed
        assert "IRONKV_PASSWORD" not in caplog.text
    else:
        assert remote.closed
        assert remote.sent.startswith(b"-DENIED ")
        assert b"set IRONKV_SERVER_REQUIREPASS" in remote.sent
        assert caplog.text.count("set IRONKV_SERVER_REQUIREPASS") == 1


def test_a_connection_that_was_reset_before_its_accept_is_not_counted_as_rejected(
    leader: VirtualNode,
) -> None:
    """The proxy resets its idle links, and the doctor would advise raising `maxclients`."""
    transport = Transport()
    transport.peer = None  # type: ignore[assignment]
    Connection(leader.server).connection_made(transport)  # type: ignore[arg-type]
    assert transport.closed
    assert leader.server.statistics.connections_rejected == 0


def test_blocked_clients_without_permission_get_noperm_on_wakeup(leader: VirtualNode) -> None:
    """The next client in the queue is served instead."""
    bob, eve, reader = (make(leader, name, "~* +@all") for name in ("bob", "eve", "reader"))
    for client, line in ((bob, "BLPOP q 0"), (eve, "BLPOP q 0"), (reader, "XREAD BLOCK 0 STREAMS s $")):
        assert client.ask(line) == []
    admin = leader.client()
    assert admin.ask("ACL SETUSER bob -blpop", "ACL SETUSER reader resetkeys ~q") == [b"OK", b"OK"]
    assert bob.take() == reader.take() == [], "not before"
    admin.ask("SET q x", "DEL q")
    assert bob.take() == [], "a key that is touched is no reason"
    admin.ask("RPUSH q 1", "XADD s 1-1 a b")
    assert bob.take() == ["-NOPERM User bob has no permissions to run the 'blpop' command"]
    assert eve.take() == [[b"q", b"1"]]
    assert reader.take() == ["-NOPERM No permissions to access a key"]
    assert b"blpop" in admin.ask("ACL LOG")[0][1]
    assert bob.ask("PING") == [b"PONG"]


def test_the_next_blocked_client_is_served_after_a_transaction(leader: VirtualNode) -> None:
    """A transaction fills the key, so the node does not try blocked clients right after the command."""
    bob = make(leader, "bob", "~* +@all")
    other = make(leader, "other", "~* +@all")
    assert bob.ask("BLPOP q 0") == other.ask("BLPOP q 0") == []
    admin = leader.client()
    admin.ask("ACL SETUSER bob resetkeys")
    admin.ask("MULTI", "LPUSH q 1", "EXEC")
    assert bob.take() == ["-NOPERM No permissions to access a key"]
    assert other.take() == [[b"q", b"1"]]


@pytest.mark.sweep
@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("is_forwarded", [False, True])
def test_user_cannot_create_itself_behind_its_deletion(
    make_cluster: Maker, in_transaction: bool, is_forwarded: bool
) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    leader = cluster.elect()
    make(leader, "bob", "~* &* +@all")
    bob = (cluster.advance(100).followers()[0] if is_forwarded else leader).client()
    assert bob.ask("AUTH bob pw", "SET session open") == [b"OK", b"OK"]
    cluster.automatic_disk = False
    administrator = leader.client().send("ACL DELUSER bob")
    cluster.settle()
    again = "ACL SETUSER bob on nopass +@all"
    bob.ask(*(["MULTI", again, "EXEC"] if in_transaction else [again]))
    other = leader.client().send("ACL SETUSER eve")
    cluster.automatic_disk = True
    cluster.advance(300)
    assert (administrator.take(), other.take()) == ([1], [b"OK"])
    assert leader.client().ask("ACL USERS") == [[b"default", b"eve"]]
