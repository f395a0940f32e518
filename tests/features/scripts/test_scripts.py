"""Script replication: scripts run once, on the leader, and the log holds their effects.

The tests run real nodes in virtual time.
"""

import hashlib
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.errors import OUT_OF_MEMORY, FatalError
from ironkv.features.memory import machine_memory
from ironkv.raft.messages import Entry, EntryKind
from ironkv.server.budget import TURN_NS, Budget
from ironkv.state.commands.scripting import redis_call
from ironkv.state.commands.scripting.effects import EFFECTS
from ironkv.state.commands.table import TABLE
from ironkv.state.keyspace import slot_codec
from ironkv.state.machine import entry_codec
from tests.support.scripts import LONG, all_equal, run, send_script
from tests.support.versions import new_machine
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

WRITE_AND_LOOP = "redis.call('set', 'a', 1) while true do end"


def logged(node: VirtualNode, after: int) -> list[Any]:
    """Return the commands of all logged effects after an index."""
    found = []
    for entry in node.journal.replay(after + 1):
        if entry.kind is EntryKind.BATCH:
            for item in entry_codec.decode(entry.data)[1]:
                if type(item) is list and item[0] == EFFECTS:
                    found += [each for each in item[1] if type(each) is list and each[0] != b"SCRIPT-TEXT"]
    return found


# -- what is logged


def test_effects_have_absolute_deadlines_and_chosen_members(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("SADD s a b c d e f g")
    before = leader.core.last_index
    script = (
        "redis.call('expire', KEYS[1], 100) redis.call('set', KEYS[2], 1, 'ex', 5) "
        "redis.call('setex', KEYS[3], 7, 'v') return redis.call('spop', KEYS[1], 2)"
    )
    popped = run(client, script, "s", "k", "l")
    now = leader.keyspace.stamp_ms
    assert logged(leader, before) == [
        [b"PEXPIREAT", b"s", b"%d" % (now + 100_000)],
        [b"SET", b"k", b"1", b"PXAT", b"%d" % (now + 5000)],
        [b"SET", b"l", b"v", b"PXAT", b"%d" % (now + 7000)],
        [b"SPOP", b"s", b"2", *popped],
    ]
    assert all_equal(cluster)
    assert client.ask("SCARD s") == [5]


def test_a_script_that_changes_nothing_is_not_logged(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("SET lock other")
    script = "return redis.call('set', KEYS[1], 'mine', 'nx') or redis.call('get', KEYS[1])"
    assert run(client, script, "lock") == b"other"  # its text is logged once
    before = leader.core.last_index
    assert [run(client, script, "lock") for _ in range(5)] == [b"other"] * 5
    assert leader.core.last_index == before


@pytest.mark.parametrize("reads", ["lease", "read_index"])
def test_readonly_scripts_fail_without_a_majority(make_cluster: Maker, reads: str) -> None:
    cluster = make_cluster(reads=reads).boot()
    leader = cluster.elect()
    client = leader.client()
    assert run(client, "return redis.call('get', KEYS[1])", "a") is None
    client.ask("SET a 1")
    assert run(client, "return redis.call('get', KEYS[1])", "a") == b"1"
    cluster.isolate(leader.id)
    cluster.advance(2000)
    reply = run(client, "return redis.call('get', KEYS[1])", "a")
    assert reply is None or reply.startswith("-")


def test_evalsha_finds_scripts_of_eval_on_all_nodes(cluster: Cluster, leader: VirtualNode) -> None:
    text = "return redis.call('get', KEYS[1])"
    sha = hashlib.sha1(text.encode()).hexdigest()
    run(leader.client(), text, "a")
    cluster.advance(200)
    for node in cluster.nodes.values():
        assert run(node.client(), sha, "a", command="EVALSHA_RO") is None
        assert node.client().ask(f"SCRIPT EXISTS {sha}") == [[1]]


def test_oldest_scripts_of_eval_are_evicted(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    client.raw(encode(["SCRIPT", "LOAD", "return 'loaded'"]))
    shas = [hashlib.sha1(f"return {n}".encode()).hexdigest() for n in range(502)]
    for n in range(502):
        send_script(client, f"return {n}")
    cluster.settle()
    client.take()
    assert client.ask(f"SCRIPT EXISTS {shas[0]} {shas[1]} {shas[2]} {shas[501]}") == [[0, 0, 1, 1]]
    assert len(leader.keyspace.tables.scripts.texts) == 501
    assert slot_codec.digest_of_keyspace(slot_codec.reread(leader.keyspace)) == slot_codec.digest_of_keyspace(
        leader.keyspace
    )
    assert all_equal(cluster)


@pytest.mark.parametrize(
    "script",
    [
        "redis.call('SET', 'k', 1) redis.call('SET', 'l', string.rep('x', 20000))",
        "redis.call('SET', 'k', 1) redis.call('SET', 'l', string.rep('x', 20000)) error('fails')",
        "while true do redis.pcall('INCR', 'k') end",
        LONG + "while true do pcall(redis.call, 'INCR', 'k') end",
    ],
    ids=["last command", "error", "endless", "endless in a thread"],
)
def test_too_large_effects_end_a_script_and_nothing_is_kept(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, script: str
) -> None:
    monkeypatch.setattr(redis_call, "EFFECTS_BYTES", 10_000)
    client = leader.client()
    before = leader.core.last_index
    send_script(client, script)
    send_script(client, "return redis.call('INCR', 'next')")
    cluster.advance(500)
    error, following = client.take()
    assert error.endswith("nothing was done")
    assert following == 1
    assert logged(leader, before) == [[b"INCR", b"next"]]
    assert client.ask("EXISTS k l") == [0]
    assert all_equal(cluster)


@pytest.mark.parametrize(
    "end",
    ["return #string.rep('x', 1e8)", "local s = string.rep('x', 3e6) return {s, s, s, s, s}"],
    ids=["value", "reply"],
)
def test_a_script_that_exceeds_the_memory_of_lua_changes_nothing(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    client = leader.client()
    assert run(client, "return redis.call('RPUSH', 'jobs', 'a')") == 1
    monkeypatch.setattr(machine_memory, "free_for_lua", lambda: 0)
    cluster.advance(1_100)
    send_script(client, f"redis.call('LPOP', 'jobs') {end}")
    cluster.advance(500)
    assert client.take()[0].startswith("-OOM")
    assert client.ask("LLEN jobs") == [1]


def test_a_script_whose_reply_would_disconnect_its_client_changes_nothing(
    cluster: Cluster, leader: VirtualNode
) -> None:
    client = leader.client()
    client.ask("CONFIG SET maxmemory-clients 1mb", "SETRANGE a 2000000 x", "SETRANGE b 500000 x")
    cluster.advance(200)
    client.take()

    def pop(key: str) -> object:
        send_script(client, f"return redis.call('GETDEL', '{key}')")
        cluster.advance(500)
        return client.take()[0]

    assert str(pop("a"))[:50].startswith("-OOM this reply exceeds maxmemory-clients")
    client.send("MULTI", "DEL b", "EVAL return(redis.call('GETDEL','a')) 0", "EXEC")
    cluster.advance(500)
    assert str(client.take()[-1])[:70].startswith("-EXECABORT Transaction discarded because of: OOM this")
    assert pop("b") == bytes(500_000) + b"x"
    client.ask("CLIENT NO-EVICT on")
    assert pop("a") == bytes(2_000_000) + b"x"


@pytest.mark.parametrize(
    ("growth", "free", "is_ended"), [(20 << 20, -1, True), (20 << 20, 1, False), (1 << 20, -1, False)]
)
def test_a_long_script_is_ended_when_it_takes_the_last_memory(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, growth: int, free: int, is_ended: bool
) -> None:
    monkeypatch.setattr(machine_memory, "free_for_query", lambda: free)
    monkeypatch.setattr("ironkv.server.admission.Admission.process_bytes", lambda self: 0)
    leader.script_ms = 1000
    client = leader.client()
    assert run(client, f"redis.call('SET', 'a', 1) {LONG} return 1") is None
    monkeypatch.setattr("ironkv.server.admission.Admission.process_bytes", lambda self: growth)
    leader.cluster.advance(1_500)
    assert str(client.take()[0]).startswith("-OOM" if is_ended else "1")
    assert client.ask("GET a") == [None if is_ended else b"1"]


def test_a_script_that_is_killed_after_its_last_poll_changes_nothing(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ironkv.features.scripts.busy.BusyScript.poll", lambda self: None)
    leader.script_ms = 1000
    client = leader.client()
    assert run(client, f"redis.call('SET', 'a', 1) {LONG} return 1") is None
    assert leader.client().ask("SCRIPT KILL") == [b"OK"]
    leader.cluster.advance(1_500)
    assert "Script killed" in str(client.take())
    assert client.ask("GET a") == [None]


def test_a_delete_is_logged_without_its_missing_keys(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("MSET a 1 b 1")
    before = leader.core.last_index
    script = "local r = redis.call return {r('del', 'x', 'a'), r('unlink', 'b', 'y'), r('del', 'x', 'y')}"
    send_script(client, script)
    cluster.advance(200)
    assert client.take() == [[1, 1, 0]]
    assert logged(leader, before) == [[b"DEL", b"a"], [b"UNLINK", b"b"]]
    assert all_equal(cluster)


def test_empty_arguments_count_towards_the_limit_of_effects(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(redis_call, "EFFECTS_BYTES", 10_000)
    context = redis_call.Context()
    context.changed(0, [b"HSET", b"h", *[b""] * 6_000])
    with pytest.raises(redis_call.Abandoned):
        context.check_size()


@pytest.mark.extended
def test_a_command_above_the_limit_of_effects_is_not_encoded(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(redis_call, "pack_into")
    client = leader.client()
    send_script(client, f"local s = string.rep('x', 1e7) return redis.call('RPUSH', 'l'{', s' * 60})")
    cluster.advance(500)
    assert client.take()[0].endswith("nothing was done")


def test_a_log_with_scripts_or_unknown_commands_is_refused() -> None:
    for item in (
        [b"EVAL", b"return 1", b"0"],
        [b"IRONKV", b"AS", b"bob", b"EVAL", b"return 1", b"0"],
        [b"EXEC", 0, [[b"SET", b"a", b"1"], [b"FCALL", b"f", b"0"]]],
        [b"FUNCTION", b"LOAD", b"#!lua name=x"],
        [b"OF-THE-FUTURE", b"a"],
    ):
        entry = Entry(1, 1, EntryKind.BATCH, entry_codec.encode(1, [item]))
        with pytest.raises(FatalError, match=r"upgrade this node|instead of its effects"):
            new_machine().apply(entry)


# -- order


def test_scripts_see_all_earlier_writes_and_no_later_ones(leader: VirtualNode) -> None:
    first = leader.client()
    second = leader.client()
    first.send("SET a 1", "INCR a")
    send_script(second, "return redis.call('incr', KEYS[1])", "a")
    first.send("INCR a")
    send_script(second, "return redis.call('incr', KEYS[1])", "a")
    first.send("GET a")
    leader.cluster.settle()
    assert first.take() == [b"OK", 2, 4, b"5"]
    assert second.take() == [3, 5]


def test_failed_script_keeps_its_earlier_writes(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    assert "boom" in run(client, "redis.call('set', KEYS[1], 'x') error('boom')", "a")
    assert client.ask("GET a") == [b"x"]
    assert all_equal(cluster)


def test_a_blocked_client_is_served_before_later_commands(leader: VirtualNode) -> None:
    blocked = leader.client()
    other = leader.client()
    assert blocked.ask("BLPOP q 0") == []
    send_script(other, "return redis.call('rpush', KEYS[1], 'a')", "q")
    other.send("LPOP q")
    send_script(other, "return redis.call('llen', KEYS[1])", "q")
    leader.cluster.settle()
    assert blocked.take() == [[b"q", b"a"]]
    assert other.take() == [1, None, 0]


def test_transactions_with_scripts_are_atomic(cluster: Cluster, leader: VirtualNode) -> None:
    cluster.clock.stop_stopwatch()
    client = leader.client()
    other = leader.client()
    client.ask("SET a 1", "WATCH a", "MULTI", "INCR a")
    send_script(client, "return redis.call('incr', KEYS[1])", "a")
    assert client.ask("GET a", "PING", "EXEC")[-1] == [2, 3, b"3", b"PONG"]
    client.ask("WATCH a", "MULTI")
    send_script(client, "return redis.call('incr', KEYS[1])", "a")
    other.ask("SET a 10")
    assert client.ask("EXEC")[-1] is None
    assert client.ask("GET a") == [b"10"]
    assert all_equal(cluster)


def test_watch_detects_changes_by_scripts(leader: VirtualNode) -> None:
    client = leader.client()
    other = leader.client()
    client.ask("SET a 1", "WATCH a", "MULTI", "GET a")
    run(other, "return redis.call('incr', KEYS[1])", "a")
    assert client.ask("EXEC") == [None]


def test_events_name_the_command_that_the_script_called(cluster: Cluster, leader: VirtualNode) -> None:
    heard = []
    for node in cluster.nodes.values():
        listener = node.client()
        listener.ask("CONFIG SET notify-keyspace-events EA", "PSUBSCRIBE __keyevent*")
        heard.append(listener)
    client = leader.client()
    client.ask("SADD s a b c")
    cluster.advance(200)
    for listener in heard:
        listener.take()
    run(client, "return redis.call('spop', KEYS[1])", "s")
    cluster.advance(200)
    assert [[message[2] for message in each.take()] for each in heard] == [[b"__keyevent@0__:spop"]] * 3


def test_messages_are_published_once_after_the_commit(cluster: Cluster, leader: VirtualNode) -> None:
    listeners = [node.client() for node in cluster.nodes.values()]
    for listener in listeners:
        listener.ask("SUBSCRIBE c")
    cluster.automatic_disk = False
    client = leader.client()
    send_script(client, "redis.call('set', KEYS[1], 1) return redis.call('publish', 'c', 'm')", "a")
    cluster.settle()
    assert [listener.take() for listener in listeners] == [[], [], []]
    cluster.automatic_disk = True
    cluster.advance(200)
    assert client.take() == [3]
    assert [listener.take() for listener in listeners] == [[[b"message", b"c", b"m"]]] * 3


def test_scripts_can_ask_about_the_node(leader: VirtualNode) -> None:
    client = leader.client()
    listener = leader.client()
    listener.ask("SUBSCRIBE c")
    assert b"role:master" in run(client, "return redis.call('info', 'replication')")
    leader.script_ms = 100
    assert run(client, LONG + "return redis.call('pubsub', 'numsub', 'c')") is None
    leader.cluster.advance(200)
    assert client.take() == [[b"c", 1]]


# -- visibility before the commit


def test_replies_do_not_show_uncommitted_effects(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    other = leader.client()
    client.ask("SET a 1")
    cluster.automatic_disk = False
    send_script(client, "redis.call('set', 'new', 1) return redis.call('incr', KEYS[1])", "a")
    cluster.settle()
    assert client.take() == []
    digest = slot_codec.digest_of_keyspace(leader.keyspace)
    seen = other.ask("GET a", "DBSIZE", "KEYS *", "EXISTS new", "SCAN 0", "RANDOMKEY")
    assert seen == [b"1", 1, [b"a"], 0, [b"0", [b"a"]], b"a"]
    cluster.isolate(leader.id)
    cluster.automatic_disk = True
    cluster.advance(5000)
    assert client.take()[0].startswith("-UNKNOWN")
    assert slot_codec.digest_of_keyspace(leader.keyspace) == digest
    cluster.heal(lose=True)
    cluster.advance(3000)
    seen = cluster.leader().client().ask("GET a", "EXISTS new")
    assert seen in ([b"1", 0], [b"2", 1]), "all of it came to be, or nothing"


# -- long scripts


def test_clients_get_busy_after_waiting_for_a_long_script(cluster: Cluster, leader: VirtualNode) -> None:
    leader.script_ms = 10_000
    client = leader.client()
    client.ask("CONFIG SET busy-reply-threshold 5000")
    other = leader.client()
    term = leader.core.term
    assert run(client, LONG + "return redis.call('incr', KEYS[1])", "a") is None
    assert other.ask("GET a") == []
    cluster.advance(4900)
    assert other.take() == []
    cluster.advance(200)
    busy = "-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
    assert other.take() == [busy]
    assert other.ask("PING", "MULTI", "SET a 1", "EXEC")[0::3] == [
        busy,
        f"-EXECABORT Transaction discarded because of: {busy[1:]}",
    ]
    (stats,) = other.ask("FUNCTION STATS")
    assert (
        stats[1][1]
        == hashlib.sha1((LONG + "return redis.call('incr', KEYS[1])").encode()).hexdigest().encode()
    )
    cluster.advance(5000)
    assert client.take() == [1]
    assert other.ask("GET a") == [b"1"]
    assert leader.core.term == term, "no election"
    assert all_equal(cluster)


def test_function_stats_shows_a_long_transaction_as_exec(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("MULTI", "GET a")
    send_script(client, LONG + "return 1")
    client.ask("EXEC")
    (stats,) = leader.client().ask("FUNCTION STATS")
    assert stats[1][:4] == [b"name", b"EXEC", b"command", [b"EXEC"]]


def test_a_long_script_can_be_killed(cluster: Cluster, leader: VirtualNode) -> None:
    leader.script_ms = 1000
    client = leader.client()
    other = leader.client()
    assert other.ask("SCRIPT KILL") == ["-NOTBUSY No scripts in execution right now."]
    assert run(client, "while true do end") is None
    assert other.ask("FUNCTION KILL")[0].startswith("-BUSY")
    assert other.ask("SCRIPT KILL") == [b"OK"]
    cluster.advance(1000)
    assert "Script killed by user with SCRIPT KILL" in client.take()[0]
    assert client.ask("SET a 1", "GET a") == [b"OK", b"1"]


@pytest.mark.parametrize(
    ("requests", "kind"),
    [
        ([["EVAL", WRITE_AND_LOOP, "0"]], "SCRIPT"),
        ([["MULTI"], ["SET", "b", "1"], ["EVAL", WRITE_AND_LOOP, "0"], ["EXEC"]], "SCRIPT"),
        ([["FCALL", "endless", "0"]], "FUNCTION"),
    ],
)
def test_a_script_that_has_written_can_be_killed(
    cluster: Cluster,
    leader: VirtualNode,
    monkeypatch: pytest.MonkeyPatch,
    requests: list[list[str]],
    kind: str,
) -> None:
    scripts = leader.features.scripts
    client = leader.client()
    library = f"#!lua name=loops\nredis.register_function('endless', function() {WRITE_AND_LOOP} end)"
    for request in [["FUNCTION", "LOAD", library], *requests]:
        client.raw(encode(request))
        cluster.settle()
    running = scripts.running
    assert running is not None
    assert running.context is not None
    poll = running.context.poll

    # A virtual thread runs in one piece, so no other client could send the command after the write.
    def kill_after_the_write() -> None:
        if running.has_written and running.end is None:
            scripts.kill(client.connection, [kind.encode(), b"KILL"])
        poll()

    monkeypatch.setattr(running.context, "poll", kill_after_the_write)
    cluster.advance(1000)
    assert f"Script killed by user with {kind} KILL" in client.take()[-1]
    assert client.ask("EXISTS a b", "SET a 2") == [0, b"OK"]
    assert all_equal(cluster)


def test_a_forced_transfer_ends_a_long_script(cluster: Cluster, leader: VirtualNode) -> None:
    leader.script_ms = 1000
    client = leader.client()
    operator = leader.client()
    assert run(client, "redis.call('set', KEYS[1], 1) while true do end", "a") is None
    assert operator.ask("RAFT TRANSFER FORCE") == [b"OK"]
    cluster.advance(3000)
    assert client.take()[0].startswith("-")
    assert cluster.leader() is not leader
    assert cluster.leader().client().ask("EXISTS a") == [0]


@pytest.mark.extended
def test_deposed_leader_discards_its_long_script(cluster: Cluster, leader: VirtualNode) -> None:
    leader.script_ms = 3000
    client = leader.client()
    assert run(client, LONG + "return redis.call('incr', KEYS[1])", "a") is None
    cluster.isolate(leader.id)
    cluster.advance(2000)
    other = max(cluster.nodes.values(), key=lambda node: (node.core.term, node.leading))
    assert other.client().ask("SET a 100") == [b"OK"]
    cluster.heal()
    cluster.advance(500)
    assert client.take()[0].startswith("-CLUSTERDOWN")
    assert leader.state_machine.applied < other.state_machine.applied, (
        "nothing is applied while the script runs"
    )
    cluster.advance(2000)
    assert all_equal(cluster)
    assert leader.client().ask("GET a") == [b"100"]


def test_each_run_is_counted_once(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("CONFIG RESETSTAT")
    for command in ("EVAL", "EVAL_RO"):
        run(client, "return redis.error_reply('no')", command=command)
    (stats,) = client.ask("INFO commandstats")
    counts = {line.split(b":")[0]: line for line in stats.splitlines()}
    for name in (b"cmdstat_eval", b"cmdstat_eval_ro"):
        assert b"calls=1," in counts[name]
        assert counts[name].endswith(b"failed_calls=1")


def test_commands_of_a_script_that_begins_again_are_counted_once(
    cluster: Cluster, leader: VirtualNode
) -> None:
    client = leader.client()
    client.ask("CONFIG RESETSTAT")
    calls = "redis.call('SET', 'k', 'v') redis.pcall('INCR', 'k') "
    send_script(client, calls)
    send_script(client, calls + LONG)
    cluster.advance(500)
    client.take()
    (stats,) = client.ask("INFO commandstats")
    counts = {line.split(b":")[0]: line for line in stats.splitlines()}
    assert b"calls=2," in counts[b"cmdstat_set"]
    assert b"calls=2," in counts[b"cmdstat_incr"]
    assert counts[b"cmdstat_incr"].endswith(b"failed_calls=2")


def test_follower_runs_a_long_readonly_script(cluster: Cluster, leader: VirtualNode) -> None:
    leader.client().ask("SET a 1")
    cluster.advance(200)
    follower = cluster.followers()[0]
    client = follower.client()
    assert run(client, LONG + "return redis.call('get', KEYS[1])", "a", command="EVAL_RO") is None
    leader.client().ask("SET a 2")
    cluster.advance(200)
    assert client.take() == [b"1"]
    assert client.ask("GET a") == [b"2"]


def test_memory_of_lua_follows_the_limit_of_the_process(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    limits: list[int] = []
    monkeypatch.setattr(leader.features.scripts.runner.lua.interpreter, "fit_into", limits.append)
    monkeypatch.setattr(machine_memory, "below_limits", lambda: 100 << 20)
    cluster.advance(1_100)
    assert set(limits) == {100 << 20}


@pytest.mark.parametrize("is_long", [False, True])
def test_script_does_not_begin_with_an_old_limit(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, is_long: bool
) -> None:
    """In a series of long scripts, the node is never idle when its timer wants to renew the limit."""
    limits: list[int] = []
    client = leader.client()
    assert client.ask("EVAL return(1) 0") == [1]
    monkeypatch.setattr(leader.features.scripts.runner.lua.interpreter, "fit_into", limits.append)
    monkeypatch.setattr(machine_memory, "below_limits", lambda: 100 << 20)
    if is_long:
        monkeypatch.setattr("ironkv.server.budget.SLICE_NS", 0)
        monkeypatch.setattr("ironkv.state.commands.scripting.redis_call.POLL_S", 0)
    cluster.clock.ns += 20_000_000
    client.send("EVAL return(redis.call('incr','a')) 0")
    cluster.advance(200)
    assert client.take() == [1]
    assert limits == [100 << 20] * (2 if is_long else 1), "once on the event loop, and again for the thread"


@pytest.mark.parametrize(("free", "is_answered"), [(1 << 30, True), (1 << 20, False)])
def test_follower_measures_its_memory_for_the_replies_of_a_transaction(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, free: int, is_answered: bool
) -> None:
    leader.client().ask("SETRANGE a 10000000 x")
    cluster.advance(200)
    monkeypatch.setattr(machine_memory, "available_bytes", lambda unused: free)
    client = cluster.followers()[0].client()
    client.ask("MULTI", "GET a")
    assert run(client, "return 1", command="EVAL_RO") == b"QUEUED"
    (reply,) = client.ask("EXEC")
    assert reply[1] == 1 if is_answered else reply.startswith("-OOM this machine")


@pytest.mark.parametrize("is_transaction", [False, True])
def test_a_script_does_not_begin_without_room_for_the_copies_of_its_arguments(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, is_transaction: bool
) -> None:
    request = "EVAL return#ARGV[1] 0 " + "x" * (2 << 20)
    requests = ("MULTI", request, "EXEC") if is_transaction else (request,)
    for free, expected in ((14 << 20, "too little free memory"), (1 << 30, str(2 << 20))):
        monkeypatch.setattr(machine_memory, "available_bytes", lambda unused, free=free: free)
        cluster.advance(1_100)
        client = leader.client().send(*requests)
        cluster.advance(200)
        assert expected in str(client.take()[-1])


def test_a_transaction_is_refused_as_a_whole_if_the_memory_fills_up_before_it_runs(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = leader.client()
    client.ask("MULTI", "APPEND a x", "EVAL redis.call('set','b',1) 0")
    runner = leader.features.scripts.runner
    make_context = runner._context

    def when_full(*arguments: Any) -> object:
        context = make_context(*arguments)
        context.space_error = OUT_OF_MEMORY
        return context

    monkeypatch.setattr(runner, "_context", when_full)
    (reply,) = client.ask("EXEC")
    assert reply.startswith("-EXECABORT Transaction discarded because of: OOM")
    assert client.ask("EXISTS a b") == [0]


# -- one run at a time


RO = "#!lua flags=no-writes\n"


def test_script_behind_a_blocked_command_waits_for_a_long_one(cluster: Cluster, leader: VirtualNode) -> None:
    leader.script_ms = 2000
    waiting = leader.client()
    client = leader.client()
    waiting.raw(encode(["BLPOP", "q", "1"]) + encode(["EVAL_RO", "return 1", "0"]))
    cluster.settle()
    assert run(client, LONG + "return 2") is None
    cluster.advance(1500)
    assert waiting.take() == [None]
    cluster.advance(1000)
    assert client.take() == [2]
    assert waiting.take() == [1]


def test_batched_scripts_wait_for_a_long_readonly_script(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    leader = cluster.elect()
    leader.script_ms = 1000
    writing = leader.client()
    reading = leader.client()
    behind = leader.client()
    send_script(writing, "return redis.call('incr', KEYS[1])", "a")
    send_script(reading, LONG + "return 2", command="EVAL_RO")
    send_script(behind, RO + "return 3")
    cluster.advance(500)
    assert [each.take() for each in (writing, reading, behind)] == [[1], [], []]
    cluster.advance(1000)
    assert [each.take() for each in (writing, reading, behind)] == [[], [2], [3]]


def test_commands_behind_a_long_readonly_script_wait(leader: VirtualNode) -> None:
    leader.script_ms = 1000
    client = leader.client()
    texts = [RO + LONG + "return 1", RO + "return 2"]
    for text in texts:  # a known read-only script needs no log entry
        client.raw(encode(["SCRIPT", "LOAD", text]))
    leader.cluster.settle()
    client.take()
    client.raw(b"".join(encode(["EVAL", text, "0"]) for text in texts))
    client.send("PING")
    leader.cluster.advance(500)
    assert client.take() == []
    leader.cluster.advance(1000)
    assert client.take() == [1, 2, b"PONG"]


def test_script_that_fails_in_its_thread_gets_an_error_reply(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = leader.client()
    assert run(client, LONG + "return redis.call('incr', KEYS[1])", "a") is None

    class Odd(BaseException):
        pass

    def fail(*_: Any) -> None:
        raise Odd

    with monkeypatch.context() as patch:
        patch.setattr(TABLE[b"EVAL"], "handler", fail)
        leader.cluster.advance(1000)
    assert client.take() == ["-ERR internal error, see the node's log"]
    assert client.ask("EXISTS a", "SET a 1") == [0, b"OK"]


def test_clients_of_followers_get_busy_during_a_long_script(make_cluster: Maker) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    leader = cluster.elect()
    leader.script_ms = 8000
    client = leader.client()
    client.ask("CONFIG SET busy-reply-threshold 5000")
    follower = cluster.followers()[0]
    early, late, script, several = [follower.client() for _ in range(4)]
    assert early.ask("DEL a") == [0]  # the opening of the follower's session would wait for the script
    assert run(client, LONG + "return 1") is None
    early.send("SET a 1")
    send_script(script, RO + "return 2")
    cluster.advance(4000)
    assert early.take() == script.take() == []
    cluster.advance(1100)
    busy = "-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
    assert early.take() == script.take() == [busy]
    assert late.ask("SET a 2") == [busy]
    aborted = f"-EXECABORT Transaction discarded because of: {busy[1:]}"
    assert several.ask("MULTI", "SET a 3", "EXEC") == [b"OK", b"QUEUED", aborted]
    cluster.advance(4000)
    assert client.take() == [1]
    assert several.ask("SET b 3", "EXISTS a") == [b"OK", 0]


def test_new_leader_discards_the_long_script_it_began_as_a_follower(cluster: Cluster) -> None:
    cluster.leader().client().ask("SET a 1")
    cluster.advance(200)
    follower = cluster.followers()[0]
    follower.script_ms = 2000
    client = follower.client()
    assert run(client, LONG + "return redis.call('get', KEYS[1])", "a", command="EVAL_RO") is None
    cluster.elect(follower.id)
    cluster.advance(2000)
    assert client.take()[0].startswith("-CLUSTERDOWN")
    assert client.ask("SET a 2", "GET a") == [b"OK", b"2"]


@pytest.mark.parametrize("command", ["EVAL", "EVAL_RO"])
def test_key_that_a_long_script_found_expired_stays_expired(
    cluster: Cluster, leader: VirtualNode, command: str
) -> None:
    """An entry records the expiry. Without it, a read on another node would still find the key."""
    client = leader.client()
    leader.driver.expires_actively = False
    text = LONG + (
        "return {redis.call('ttl', 'long'), redis.call('time')[1], redis.call('get', 'short'), "
        "redis.call('exists', 'short'), redis.call('keys', '*')}"
    )
    client.raw(encode(["SCRIPT", "LOAD", text]))  # a known script that only reads needs no log entry
    cluster.settle()
    client.take()
    client.ask("SET long 1 EX 100", "SET short 1 EX 5")
    cluster.advance(10_000)
    before = leader.keyspace.stamp_ms
    assert run(client, text, command=command) is None
    cluster.advance(100)
    ((ttl, seconds, *short),) = client.take()
    assert (ttl, int(seconds)) == (90, before // 1000 + 10)
    assert short == [None, 0, [b"long"]]
    reader = cluster.followers()[0].client().send("GET short")
    cluster.advance(100)
    assert reader.take() == [None]


def test_long_script_on_a_follower_finds_no_expired_key(cluster: Cluster, leader: VirtualNode) -> None:
    leader.driver.expires_actively = False
    leader.client().ask("SET long 1 EX 100", "SET short 1 EX 5")
    cluster.advance(10_000)
    client = cluster.followers()[0].client()
    for call, reply in (("'ttl', 'long'", 90), ("'get', 'short'", None)):
        assert run(client, f"{LONG}return redis.call({call})", command="EVAL_RO") is None
        cluster.advance(200)
        assert client.take() == [reply]


# -- many short scripts


def time_scripts(node: VirtualNode) -> list[int]:
    """Let each script take 2 ms. Return a list that gets their time in each iteration of the loop, in ns."""
    runner = node.features.scripts.runner
    times_ns = [0]

    run = runner._result

    def slow_run(*args: Any) -> Any:
        if not times_ns[-1]:
            node.scheduler.call_later(0, lambda: times_ns.append(0))
        times_ns[-1] += 2_000_000
        node.cluster.clock.ns += 2_000_000
        return run(*args)

    node.cluster.clock.stop_stopwatch()
    runner._result = slow_run
    runner.budget, node.server.reads.budget = Budget(node.group), Budget(node.group)
    return times_ns


@pytest.mark.parametrize(("calls", "runs"), [([9], 9), ([4] * 5, 20), ([4, 9], 4 + 8 + 9)])
def test_scripts_begin_again_only_if_they_hold_the_event_loop_for_100_ms(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, calls: list[int], runs: int
) -> None:
    """`calls` has the number of calls of each script of a pipeline, and each call takes 9 ms."""
    ran = []

    def slow_get(*args: Any) -> None:
        ran.append(args)
        cluster.clock.ns += 9_000_000

    cluster.clock.stop_stopwatch()
    leader.features.scripts.runner.budget = Budget(leader.group)
    monkeypatch.setattr(TABLE[b"GET"], "handler", slow_get)
    client = leader.client()
    for count in calls:
        send_script(client, f"for i = 1, {count} do redis.call('get', 'a') end return {count}")
    cluster.advance(500)
    assert client.take() == calls
    assert len(ran) == runs


@pytest.mark.parametrize(
    ("command", "body"), [("EVAL", "redis.call('incr', 'n')"), ("EVAL", ""), ("EVAL_RO", "")]
)
def test_a_pipeline_of_short_scripts_lets_timers_run(
    cluster: Cluster, leader: VirtualNode, command: str, body: str
) -> None:
    """Each script takes 2 ms here, so all of them would hold the event loop for 0.6 s."""
    client = leader.client()
    text = f"{body} return tonumber(KEYS[1])"
    assert run(client, text, "0") == 0
    times_ns = time_scripts(leader)
    client.raw(b"".join(encode([command, text, "1", str(number)]) for number in range(300)))
    cluster.advance(100)
    assert client.take() == [*range(300)]
    assert max(times_ns) < 3 * TURN_NS  # this clock also counts 2 ms between two scripts
    assert client.ask("GET n") == [b"301" if body else None]
    assert all_equal(cluster)


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("on_leader", "lines"),
    [
        (True, ["EVAL_RO"]),
        (True, ["EVAL"]),
        (False, ["EVAL_RO"]),
        (False, ["MULTI", "EVAL_RO", "EXEC"]),
    ],
)
def test_short_scripts_of_many_clients_let_timers_run(
    cluster: Cluster, leader: VirtualNode, on_leader: bool, lines: list[str]
) -> None:
    text = "#!lua flags=no-writes\nreturn redis.call('STRLEN', 'k')"
    leader.client().ask("SET k value")
    assert run(leader.client(), text) == 5
    node = leader if on_leader else cluster.followers()[0]
    clients = [node.client() for _ in range(300)]
    times_ns = time_scripts(node)
    requests = b"".join(encode([line, text, "0"] if "EVAL" in line else [line]) for line in lines)
    for client in clients:
        client.raw(requests + encode(["ECHO", "end"]))
    other = node.client()
    other.send("PING")
    assert other.take() == [b"PONG"]
    cluster.advance(100)
    for client in clients:
        assert client.take()[-2:] == [[5] if "EXEC" in lines else 5, b"end"]
    assert max(times_ns) < 3 * TURN_NS


def test_waiting_readonly_scripts_run_before_newer_ones(cluster: Cluster, leader: VirtualNode) -> None:
    clients = [leader.client() for _ in range(200)]
    time_scripts(leader)
    for client in clients:
        send_script(client, "return 1", command="EVAL_RO")
    first = clients[0]
    last = clients[-1]
    first.take()
    first.raw(encode(["EVAL_RO", "return 1", "0"]) * 1000)
    answered_before: list[int] = []
    last.transport.write = lambda data: answered_before.append(len(first.take()))  # type: ignore[method-assign]
    cluster.advance(100)
    assert answered_before[0] <= 1


@pytest.mark.extended
def test_pipelines_of_readonly_scripts_take_turns(cluster: Cluster, leader: VirtualNode) -> None:
    first, second, last = (leader.client() for _ in range(3))
    time_scripts(leader)
    for client, scripts in ((first, 2_000), (second, 2_000), (last, 30)):
        client.raw(encode(["EVAL_RO", "return 1", "0"]) * scripts)
    before: list[Any] = []
    last.transport.write = lambda data: before.extend(first.take() + second.take())  # type: ignore[method-assign]
    cluster.advance(100)
    assert 0 < len(before) < 300
