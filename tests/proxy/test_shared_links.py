"""Shared links: the requests of many clients travel together, and no client harms its neighbours."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

import pytest

from ironkv.features.attachment import Attachment
from ironkv.features.sessions.commands import SessionCommands
from ironkv.proxy import link, shared_links
from ironkv.proxy.requests import SHARED_READS, SHARED_WRITES, plan_part
from ironkv.proxy.responder import Responder
from ironkv.resp.replies import Reply
from ironkv.server.client import Client
from ironkv.state.commands.table import TABLE, Args
from ironkv.state.keyspace.keyspace import Database
from tests.modules.shards.node.conftest import shards  # noqa: F401
from tests.modules.shards.node.virtual import Shards
from tests.node.virtual import Cluster, Maker
from tests.proxy.sockets import End
from tests.proxy.test_shards import B, Stage
from tests.proxy.virtual import Application, VirtualProxy
from tests.server.slow_writes import ENDED, make_costly

OK = b"OK"
QUEUED = b"QUEUED"


def neighbours(proxy: VirtualProxy, count: int, *greeting: str) -> list[Application]:
    """Return clients whose shared links are open."""
    apps = [proxy.client() for _ in range(count)]
    for app in apps:
        app.ask(*greeting, "PING")
    for app in apps * 2:
        app.ask("DEL nothing")
        app.ask("GET nothing")
    return apps


def together(proxy: VirtualProxy, apps: Sequence[Application], *pipelines: str) -> None:
    """Let each client send a pipeline in the same turn of the proxy. Semicolons separate its requests."""
    for app, pipeline in zip(apps, pipelines, strict=False):
        app.connection.data_received(link.encode(each.encode().split() for each in pipeline.split(";")))
    proxy.cluster.settle()


def replies_of(apps: Sequence[Application]) -> list[list[Any]]:
    return [app.take() for app in apps]


def shared_ends(proxy: VirtualProxy) -> list[End]:
    return [end for _, end in proxy.ends if end.is_open and end.peer.protocol.bundle is not None]


def cut_shared(proxy: VirtualProxy) -> None:
    """Let nothing arrive on the shared links any more."""
    for end in shared_ends(proxy):
        end.is_cut = True


def break_shared(proxy: VirtualProxy) -> None:
    for end in shared_ends(proxy):
        end.reset(TimeoutError())
    proxy.cluster.advance(100)


def lose(proxy: VirtualProxy, what: str) -> None:
    if what == "leader":
        proxy.fail_over()
    else:
        break_shared(proxy)


# -- what is shared


def test_requests_of_several_clients_are_one_bundle(proxy: VirtualProxy) -> None:
    apps = neighbours(proxy, 3)
    statistics = proxy.proxy.statistics
    before = statistics.bundles
    together(proxy, apps, "INCR n; INCR n", "MULTI; INCR n; GET n; EXEC", "LPUSH n x; INCR n")
    first, second, third = replies_of(apps)
    assert (first, second) == ([1, 2], [OK, QUEUED, QUEUED, [3, b"3"]])
    assert (third[0][:10], third[1]) == ("-WRONGTYPE", 4)
    assert statistics.bundles == before + 1
    together(proxy, apps, "GET n; INCR n; GET n", "STRLEN n")
    assert replies_of(apps) == [[b"4", 5, b"5"], [1], []]


@pytest.mark.parametrize(
    ("pipeline", "plan"),
    [
        ("GET a; get b", (2, False)),
        ("GET a; SET a 1; GET a", (1, False)),
        ("SET a 1; GET a; DEL a; GET a", (3, True)),
        ("multi; GET a; exec; GET a", (3, True)),
        ("XREAD STREAMS s 0", (1, False)),
        ("XREADGROUP GROUP g c STREAMS s >; EVALSHA x 0", (2, True)),
        *((each, (0, False)) for each in (
            "MULTI; GET a", "EXEC", "MULTI; EXEC x", "MULTI; MULTI; EXEC", "MULTI; DISCARD", "GET a; WATCH a",
            "XREAD BLOCK 0 STREAMS s 0", "BLPOP a 0", "WAIT 0 0", "PING", "SELECT 1", "PUBLISH c m", "KEYS *",
            "FLUSHALL", "FT.SEARCH i q", "SUBSCRIBE c", "NONSENSE",
        )),
    ],
)  # fmt: skip
def test_only_data_commands_and_whole_transactions_are_shared(pipeline: str, plan: tuple[int, bool]) -> None:
    assert plan_part([each.encode().split() for each in pipeline.split(";")]) == plan


def test_each_shared_command_names_keys_and_is_not_audited() -> None:
    for name in SHARED_READS | SHARED_WRITES:
        row = TABLE[name]
        assert row.keys[0] or "movablekeys" in row.flags or row.runs_lua, name
        assert not row.audited, name


@pytest.mark.parametrize(
    "setup", ["WATCH w", "MULTI", "CLIENT NO-TOUCH ON", "CLIENT TRACKING ON", "CLIENT REPLY SKIP", "SELECT 1"]
)
def test_a_client_with_a_state_of_its_own_shares_nothing(
    proxy: VirtualProxy, monkeypatch: pytest.MonkeyPatch, setup: str
) -> None:
    monkeypatch.setattr(shared_links, "MEMBERS_MIN", 2)
    app, *_ = neighbours(proxy, 3, "HELLO 3")
    before = proxy.proxy.statistics.shared_requests
    assert before
    app.ask(setup)
    app.ask("INCR n")
    assert proxy.proxy.statistics.shared_requests == before


def test_links_differ_by_user_database_and_protocol(proxy: VirtualProxy, app: Application) -> None:
    app.ask("ACL SETUSER u on >p ~u* +@all", "HSET h f v")
    greetings = ("PING", "SELECT 1", "HELLO 3", "AUTH u p")
    apps = [neighbours(proxy, 1, greeting)[0] for greeting in greetings]
    before = proxy.proxy.statistics.shared_requests
    together(proxy, apps, *["HGETALL h"] * 4)
    *allowed, [denied] = replies_of(apps)
    assert (allowed, denied[:7]) == ([[[b"f", b"v"]], [[]], [{b"f": b"v"}]], "-NOPERM")
    assert proxy.proxy.statistics.shared_requests == before + 4


def test_the_option_turns_shared_links_off(cluster: Cluster) -> None:
    proxy = VirtualProxy(cluster, shares_links=False)
    neighbours(proxy, 2)
    assert not shared_ends(proxy)


def test_a_leader_of_version_0_4_0_resumes_bundles_and_gets_none(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster().boot()
    cluster.elect()
    proxy = VirtualProxy(cluster)
    apps = neighbours(proxy, 2)
    cut_shared(proxy)
    together(proxy, apps, "INCR n", "INCR n")
    monkeypatch.setattr(TABLE[b"IRONKV"].subcommands[b"SESSION-RESUME"], "maximum", 5)
    for node in cluster.followers():
        features = node.features

        def attach(client: Client, args: Args, attachment: Attachment = features.attachment) -> Reply:
            return attachment.attach(client, [b"UNKNOWN" if word == b"SHARED" else word for word in args])

        def resume(
            client: Client, args: Args, commands: SessionCommands = features.session_commands
        ) -> Reply:
            assert len(args) == 5
            return commands.resume(client, args)

        node.server.loop.handlers |= {"IRONKV|ATTACH": attach, "IRONKV|SESSION-RESUME": resume}
    proxy.fail_over()
    assert replies_of(apps) == [[1], [2]]
    before = proxy.proxy.statistics.bundles
    assert [app.ask("INCR n") for app in apps * 2] == [[3], [4], [5], [6]]
    assert proxy.proxy.statistics.bundles == before


# -- the loss of a shared link


@pytest.mark.parametrize("lost", ["leader", "link"])
def test_each_client_resumes_its_own_part(proxy: VirtualProxy, lost: str) -> None:
    apps = neighbours(proxy, 4)
    cut_shared(proxy)
    together(proxy, apps, "INCR n; GET n; INCR n", "MULTI; INCR n; EXEC", "INCR n; GET n")
    apps[3].send("INCRBY m 5")  # it waits for the next bundle
    lose(proxy, lost)
    assert replies_of(apps) == [[1, b"1", 2], [OK, QUEUED, [3]], [4, b"4"], [5]]
    assert apps[0].ask("MGET n m") == [[b"4", b"5"]]


def test_a_lane_is_not_reused_before_the_last_client_has_resumed(proxy: VirtualProxy) -> None:
    quick, late = apps = neighbours(proxy, 2)
    [id_] = late.ask("CLIENT ID")
    cut_shared(proxy)
    together(proxy, apps, "INCR n", "INCR n")
    [own] = [end.peer for _, end in proxy.ends if end.peer.protocol.id == id_]
    own.is_cut = True
    break_shared(proxy)
    assert quick.ask("INCR n") == [1, 3]
    own.is_cut = False
    own.wake()
    proxy.cluster.settle()
    assert late.take() == [2]


def test_a_request_that_costs_leaders_reaches_only_two(make_cluster: Maker) -> None:
    cluster = make_cluster(5).boot()
    cluster.elect()
    proxy = VirtualProxy(cluster)
    harmful, other = apps = neighbours(proxy, 2)

    def hang(client: Client, command: object, args: Args) -> bool:
        client.suspend("hanging")
        return False

    for node in cluster.nodes.values():
        node.server.loop.steps["APPEND"] = hang
    together(proxy, apps, "APPEND k x", "INCR n")
    proxy.fail_over()
    assert other.take() == [1]
    proxy.fail_over()
    assert "two leaders were lost" in harmful.take()[0]


@pytest.mark.parametrize("lost", ["leader", "link"])
def test_large_replies_do_not_displace_the_kept_replies_of_others(make_cluster: Maker, lost: str) -> None:
    cluster = make_cluster(max_kept_reply=1000).boot()
    cluster.elect()
    proxy = VirtualProxy(cluster)
    apps = neighbours(proxy, 2)
    cut_shared(proxy)
    script = "EVAL redis.call('incr','n')return(string.rep('x',900)) 0"
    together(proxy, apps, f"{script}; {script}; {script}", script)
    lose(proxy, lost)
    greedy, modest = replies_of(apps)
    assert (greedy[2][:8], modest) == ("-UNKNOWN", [b"x" * 900])


def test_a_huge_reply_moves_its_read_to_the_own_link(
    proxy: VirtualProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(link, "HOLD_MAX", 100)
    greedy, other = apps = neighbours(proxy, 2)
    other.ask("SETRANGE big 600000 x", "SET small v")
    greedy.end.pause_reading()
    for app in apps:
        app.connection.data_received(link.encode([[b"GET", b"big" if app is greedy else b"small"]]))
    other.end.write_eof()
    proxy.cluster.advance(100)
    assert other.take() == [b"v"]
    greedy.end.resume_reading()
    proxy.cluster.advance(100)
    assert [len(each) for each in greedy.take()] == [600_001]


# -- one client and its neighbours


def test_a_client_that_leaves_or_fails_takes_no_reply_of_another(
    proxy: VirtualProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    leaving, failing, other = apps = neighbours(proxy, 3)
    cut_shared(proxy)
    together(proxy, apps, "INCR n; INCR n", "INCR n", "INCR n")
    leaving.connection.connection_lost(None)
    on_plain_replies = Responder.on_plain_replies

    def fail(responder: Responder, data: bytes, count: int) -> None:
        if data == b":3\r\n":
            raise MemoryError
        on_plain_replies(responder, data, count)

    monkeypatch.setattr(Responder, "on_plain_replies", fail)
    for end in shared_ends(proxy):
        end.is_cut = False
        end.wake()
    proxy.cluster.settle()
    assert (failing.is_closed, other.take()) == (True, [4])


def test_a_refused_transaction_does_not_reach_the_next_client(proxy: VirtualProxy, app: Application) -> None:
    app.ask("ACL SETUSER u on >p ~* +@all -exec")
    apps = neighbours(proxy, 2, "AUTH u p")
    together(proxy, apps, "MULTI; INCR n; EXEC", "INCR n")
    refused, other = replies_of(apps)
    assert (refused[2][:10], other) == ("-EXECABORT", [1])


@pytest.mark.parametrize("form", ["{}", "MULTI; {}; EXEC"])
def test_only_the_sender_of_a_hopeless_write_pays_for_it(
    proxy: VirtualProxy, monkeypatch: pytest.MonkeyPatch, form: str
) -> None:
    _, hopeless, other = apps = neighbours(proxy, 3)
    other.ask("CONFIG SET limits.max_write_work_ms 150")
    make_costly(monkeypatch, proxy.cluster.leader(), "APPEND", ms=200)
    together(proxy, apps, "SETBIT a 1 1", f"{form.format('APPEND k x')}; APPEND l x", "SETBIT b 1 1")
    proxy.cluster.advance(20)
    before, (*_, ended, not_tried), behind = replies_of(apps)
    assert (before, behind) == ([0], [0])
    assert ENDED[5:] in ended
    assert "was not tried" in not_tried
    together(proxy, [hopeless, other], "SETBIT c 1 1", "SETBIT d 1 1")
    proxy.cluster.advance(50)
    assert replies_of([hopeless, other]) == [[], [0]]
    proxy.cluster.advance(400)
    assert hopeless.take() == [0]


def test_a_slow_read_gets_no_read_of_a_neighbour_refused(
    proxy: VirtualProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    apps = neighbours(proxy, 2)
    leader = proxy.cluster.leader()

    def length(db: Database, args: Args, now_ms: int) -> Reply:
        if args[1] == b"slow":
            leader.busy_signal.on_blocked(sys._getframe(), 2.5, 2.5)
        return 7

    monkeypatch.setattr(TABLE[b"LLEN"], "handler", length)
    together(proxy, apps, "INCR n; LLEN slow; INCR n", "INCR n; LLEN quick; INCR n")
    proxy.cluster.advance(200)
    assert apps[1].take() == [3, 7, 4]


def test_a_client_whose_script_was_slow_keeps_apart(proxy: VirtualProxy) -> None:
    scripting, other = apps = neighbours(proxy, 2)
    ends = shared_ends(proxy)
    cut_shared(proxy)
    together(proxy, apps, "EVAL return(1) 0", "INCR n")
    proxy.cluster.advance(200)
    for end in ends:
        end.is_cut = False
        end.wake()
    proxy.cluster.settle()
    cut_shared(proxy)
    assert (scripting.ask("INCR n"), other.ask("INCR n")) == ([1, 2], [1])


def test_a_moving_slot_holds_up_only_its_own_client(shards: Shards) -> None:  # noqa: F811
    stage = Stage(shards)
    apps = [stage.proxy.client() for _ in range(3)]
    for app in apps * 2:
        stage.ask("DEL b", app=app, ms=20)
    stage.freeze(B, stage.second)
    before = stage.proxy.proxy.statistics.bundles
    together(stage.proxy, apps, "INCR c", "INCR c; MULTI; INCR b; EXEC", "INCR c")
    shards.advance(100)
    assert stage.proxy.proxy.statistics.bundles == before + 1
    assert replies_of(apps) == [[1], [2, OK], [3]]
    shards.passes = lambda envelope, to: True
    shards.advance(2_000)
    assert apps[1].take() == [QUEUED, [1]]


def test_a_transaction_that_is_stopped_midway_begins_again(proxy: VirtualProxy, app: Application) -> None:
    apps = neighbours(proxy, 2)
    app.ask("CLIENT PAUSE 200 WRITE")
    together(proxy, apps, "MULTI; INCR n; EXEC", "INCR m")
    proxy.cluster.advance(400)
    assert replies_of(apps) == [[OK, QUEUED, [1]], [1]]


# -- logins


def test_a_killed_client_runs_nothing_although_the_proxy_does_not_know_yet(proxy: VirtualProxy) -> None:
    killed, other = apps = neighbours(proxy, 2)
    [id_] = killed.ask("CLIENT ID")
    [own] = [end for _, end in proxy.ends if end.peer.protocol.id == id_]
    own.is_cut = True
    assert other.ask(f"CLIENT KILL ID {id_}") == [1]
    together(proxy, apps, "INCR n", "INCR n")
    own.is_cut = False
    own.wake()
    proxy.cluster.advance(300)
    assert (replies_of(apps), killed.is_closed, other.is_closed) == ([[], [1]], True, False)


def test_an_old_password_concerns_only_its_own_clients(proxy: VirtualProxy, app: Application) -> None:
    app.ask("ACL SETUSER u on >old >new ~* +@all")
    old = neighbours(proxy, 2, "AUTH u old")
    new = neighbours(proxy, 2, "AUTH u new")
    app.ask("ACL SETUSER u <old")
    cut_shared(proxy)
    together(proxy, old + new, *["INCR n"] * 4)
    break_shared(proxy)
    proxy.cluster.advance(300)
    assert replies_of(old + new) == [[1], [2], [3], [4]]
    assert [each.ask("INCR n") for each in old * 2] == [[5], [6], [7], [8]], "as a connection outlives it"
    proxy.fail_over()
    assert [each.ask("INCR n") for each in old + new] == [[], [], [9], [10]]
    assert [each.is_closed for each in old + new] == [True, True, False, False]


def test_a_deleted_user_loses_all_clients(proxy: VirtualProxy, app: Application) -> None:
    app.ask("ACL SETUSER u on >p ~* +@all")
    apps = neighbours(proxy, 2, "AUTH u p")
    app.ask("ACL DELUSER u", "ACL SETUSER u on >q ~* +@all")
    together(proxy, apps, "INCR n", "INCR n")
    proxy.cluster.advance(300)
    assert ([each.is_closed for each in apps], app.ask("GET n")) == ([True, True], [None])


def test_the_timeout_closes_only_the_idle_neighbour(proxy: VirtualProxy) -> None:
    busy, idle = neighbours(proxy, 2, "CLIENT SETNAME mine")
    [listed] = busy.ask("CLIENT LIST")
    assert (listed.count(b"name=mine "), listed.count(b"name=ironkv-shared-link ")) == (2, 2)
    busy.ask("CONFIG SET timeout 1")
    for _ in range(7):
        proxy.cluster.advance(500)
        assert busy.ask("GET k") == [None]
    assert idle.is_closed


def test_wait_covers_the_writes_on_a_shared_link(proxy: VirtualProxy) -> None:
    app, _ = neighbours(proxy, 2)
    proxy.cluster.isolate("node3")
    assert app.ask("INCR n") == [1]
    assert app.ask("WAIT 2 50") == []
    proxy.cluster.advance(100)
    assert app.take() == [1]
