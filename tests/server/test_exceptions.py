"""An exception before a request is submitted is its reply. Any other makes the node ask for a restart."""

import logging
import re
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest

import ironkv
from ironkv.errors import FatalError
from ironkv.features.forwarding import forwarder
from ironkv.features.memory import machine_memory
from ironkv.replication.peers import channel
from ironkv.resp import replies
from ironkv.state.commands.table import TABLE
from ironkv.state.machine import entry_codec
from tests.profiles import chosen
from tests.support.exceptions import (
    Countdown,
    Planted,
    PlantedMemoryError,
    marked,
    raising,
    raising_in_marked_requests,
)
from tests.support.virtual_cluster import Client, Cluster, Maker

INTERNAL = "-ERR internal error, see the node's log"
NO_MEMORY = "-OOM the node has too little free memory for this request"

REQUESTS = (
    "SET k v PX 100000",
    "SADD set a",
    "ZADD z NX CH 1 a",
    "SUNIONSTORE k set set",
    "LRANGE list 0 -1",
    "BLMOVE list k LEFT LEFT 1",
    "EVAL redis.call('set','k',1) 0",
    "PUBLISH channel message",
    "MULTI; INCR k; LRANGE list 0 -1; EXEC",
    "WATCH list; MULTI; INCR k; EXEC",
)
"""Requests that write the key `k` or `z`, if any. The last of each is marked."""


@pytest.fixture(autouse=True)
def without_tracebacks() -> Iterator[None]:
    """Log nothing, because formatting thousands of tracebacks would take most of the time."""
    logging.disable(logging.ERROR)
    yield
    logging.disable(logging.NOTSET)


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    made = make_cluster(on_follower_write="forward").boot()
    leader = made.elect("node1")
    leader.client().ask("ACL SETUSER app on nopass ~* &* +@all -flushall", "SADD set a")
    leader.client().ask("BLPOP other 0")
    return made


def failing(error: Exception) -> Callable[..., Any]:
    def fail(*_: object, **__: object) -> None:
        raise error

    return fail


def ask(client: Client, *requests: str) -> list[Any]:
    client.send(*requests).node.cluster.advance(1)
    return client.take()


WAITING = "EVAL return(1) 0; EVAL_RO return(1) 0"
WAYS = {
    "leader": ("node1", "PING"),
    "leader, waiting": ("node1", WAITING),
    "follower": ("node2", "PING"),
    "follower, waiting": ("node2", WAITING),
}
"""The node that gets a request, and the requests in front of it."""


@pytest.mark.extended
@pytest.mark.sweep
@pytest.mark.parametrize("requests", REQUESTS)
@pytest.mark.parametrize("way", chosen([*WAYS], in_ci=["leader, waiting", "follower"]))
def test_exception_at_any_call_is_the_reply_to_that_request(
    cluster: Cluster, requests: str, way: str
) -> None:
    """A request that has waited runs from the driver, whose guard once ended the process."""
    node, before = WAYS[way]
    *leading, last = f"{before}; {requests}".split("; ")
    name, _, rest = last.partition(" ")
    sent = [*leading, f"{marked(name.encode()).decode()} {rest}", "ECHO behind"]
    observer = cluster.leader().client()
    client = cluster.nodes[node].client()
    ask(client, "AUTH app x")
    for calls in count():
        ask(observer, "DEL k z list", "RPUSH list a")
        countdown = Countdown(calls, (Planted, PlantedMemoryError)[calls % 2]())
        with raising_in_marked_requests(
            lambda each=countdown: None if each.raised_in else each,  # type: ignore[misc]
            also_ahead=True,
        ):
            got = ask(client, *sent)
        assert len(got) == len(sent), countdown.raised_in
        assert got[-1] == b"behind", countdown.raised_in
        if isinstance(got[-2], str):
            assert got[-2].endswith((INTERNAL[1:], NO_MEMORY[1:])), countdown.raised_in
            assert ask(observer, "EXISTS k z", "LLEN list") == [0, 1], countdown.raised_in
        if not countdown.raised_in:
            break
    assert calls > 0
    assert not isinstance(got[-2], str)
    assert not any(each.faults for each in cluster.nodes.values())


def test_exception_behind_the_submission_leaves_the_true_reply(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = cluster.leader()
    monkeypatch.setattr(leader.server.admission, "close_if_full", failing(Planted()))
    assert ask(leader.client(), "SUNIONSTORE k set", "ECHO behind") == [1, b"behind"]
    assert leader.scheduler.internal_errors.count == 1


def test_hook_that_names_filled_keys_cannot_keep_a_blocked_client_waiting(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    blocked = cluster.leader().client()
    blocked.ask("BLPOP list 0")
    monkeypatch.setattr(TABLE[b"RPUSH"], "fills", failing(Planted()))
    assert ask(cluster.nodes["node2"].client(), "RPUSH list a") == [1]
    assert blocked.take() == [[b"list", b"a"]]


def test_failing_trial_of_a_blocked_command_is_its_reply(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = cluster.leader()
    blocked = leader.client()
    blocked.ask("BLMPOP 0 1 list LEFT COUNT 1000")
    monkeypatch.setattr(TABLE[b"BLMPOP"], "allocates", failing(Planted()))
    assert ask(leader.client(), "RPUSH list a") == [1]
    assert (blocked.take(), ask(blocked, "LLEN list")) == ([INTERNAL], [1])


def test_failing_dry_run_of_a_read_discards_its_transaction(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ironkv.state.commands.costs.meter.ReadMeter.add", failing(Planted()))
    got = ask(cluster.leader().client(), "MULTI", "SET a 1", "KEYS *", "SET b 2", "EXEC", "EXISTS a b")
    assert got[-2].endswith(INTERNAL[1:])
    assert got[-1] == 0


def test_entry_that_cannot_be_encoded_is_refused(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    client = cluster.leader().client()
    with monkeypatch.context() as patch:
        patch.setattr(entry_codec, "encode", failing(PlantedMemoryError()))
        assert client.ask("SET k v") == [NO_MEMORY]
    assert ask(client, "EXISTS k") == [0]


def test_script_that_cannot_be_prepared_is_refused(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    leader = cluster.leader()
    client = leader.client()
    with monkeypatch.context() as patch:
        patch.setattr(leader.server.admission, "before_run", failing(PlantedMemoryError()))
        assert ask(client, "EVAL return(redis.call('incr','k')) 0") == [NO_MEMORY]
    assert ask(client, "EVAL return(redis.call('incr','k')) 0") == [1]


@pytest.mark.parametrize("requests", ["SET k {}", "MULTI; SET k {}; EXEC"])
def test_request_that_a_follower_cannot_copy_is_refused(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, requests: str
) -> None:
    client = cluster.nodes["node2"].client()
    monkeypatch.setattr(channel, "_pieces", failing(PlantedMemoryError()))
    assert ask(client, *requests.format("v" * channel.FRAME_BYTES).split("; "))[-1] == NO_MEMORY
    assert ask(client, "APPEND k v") == [1]


@pytest.mark.parametrize("requests", ["SET k {}", "MULTI; SET k {}; EXEC"])
def test_follower_does_not_try_to_copy_a_request_without_room(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, requests: str
) -> None:
    """In a container, no allocation fails: the kernel kills the node instead."""
    client = cluster.nodes["node2"].client()
    monkeypatch.setattr(machine_memory, "free_for_query", lambda: 2 * forwarder.UNCHECKED_BYTES)
    assert ask(client, *requests.format("v" * forwarder.UNCHECKED_BYTES).split("; "))[-1] == NO_MEMORY
    assert ask(client, "APPEND k v") == [1]


def test_reply_that_cannot_be_encoded(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """A read gets an error. After a write an error would be false, so the connection is closed."""
    reader = cluster.leader().client()
    writer = cluster.leader().client()
    ask(writer, "RPUSH list a b c")
    monkeypatch.setitem(replies.ENCODERS, list, failing(PlantedMemoryError()))
    assert ask(reader, "LRANGE list 0 -1", "PING") == [NO_MEMORY, b"PONG"]
    assert ask(writer, "SET k v", "LPOP list 2", "PING") == [b"OK"]
    assert writer.transport.closed
    assert ask(reader, "LLEN list") == [1]


def test_periodic_job_survives_an_exception_at_any_call(make_cluster: Maker) -> None:
    cluster = make_cluster(on_follower_write="forward", maxmemory=1 << 40).boot()
    leader = cluster.elect("node1")
    ask(cluster.nodes["node2"].client(), "CONFIG SET timeout 99", "SET k v")
    ask(leader.client(), "CONFIG SET maxmemory-policy allkeys-lru")
    calls = count()
    total = sum(len(group.jobs) for group in leader.cron._groups)
    for group in leader.cron._groups:
        group.interval_s = group.due_s = 0.0
        for number, job in enumerate(group.jobs):
            if str(job.__module__).startswith("ironkv.features."):
                group.jobs[number] = raising(
                    job, lambda: Countdown(next(calls) // total, PlantedMemoryError())
                )
    cluster.advance(2000)
    assert leader.scheduler.internal_errors.count > 20
    assert not leader.faults
    assert ask(cluster.nodes["node2"].client(), "APPEND k w") == [2]


def test_an_internal_error_is_shown_until_the_restart(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = cluster.leader()
    with monkeypatch.context() as patch:
        patch.setattr(type(leader.features.memory.eviction), "is_active", property(failing(Planted())))
        cluster.advance(300)
    cluster.now += 86_400_000
    assert b"Eviction.check (Planted)" in leader.client().call(b"INFO", b"stats")


def test_an_exception_in_a_local_command_is_an_internal_error(cluster: Cluster) -> None:
    """Unlike a read, such a command can change the state of the node or of the connection."""
    leader = cluster.leader()
    leader.server.loop.handlers["ECHO"] = failing(Planted())
    assert "internal error" in str(ask(leader.client(), "ECHO a"))
    assert leader.scheduler.internal_errors.count == 1


@pytest.mark.extended
def test_client_does_not_wait_for_ever_if_its_delayed_request_cannot_be_forwarded(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    follower = cluster.nodes["node2"]
    client = follower.client().send("SET k v")  # it waits until its login is confirmed
    monkeypatch.setattr(follower.features.forwarding.forwarder, "_run_message", failing(Planted()))
    cluster.advance(100)
    assert client.transport.aborted


def test_failure_of_apply_stops_the_node_also_below_a_command(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = cluster.leader()
    monkeypatch.setattr(leader.driver, "_process_ready", failing(FatalError("half applied")))
    with pytest.raises(FatalError):
        leader.client().send("FAILOVER")
    assert str(leader.faults[0]) == "half applied"


def test_only_replication_runs_work_that_ends_the_process() -> None:
    package = Path(ironkv.__file__).parent
    guarded = re.compile(r"scheduler\.(guard|run_soon|run_later|run_from_thread|run)\b")
    users = {
        path.relative_to(package).parts[0]
        for path in package.rglob("*.py")
        if guarded.search(path.read_text())
    }
    assert users == {"replication"}


def test_no_task_can_hide_its_exception() -> None:
    """Background work uses `start_task`. The tasks of these files are awaited, by requests for HTTP."""
    package = Path(ironkv.__file__).parent
    starts_task = re.compile(r"\b(create_task|ensure_future)\(").search
    users = {
        str(path.relative_to(package)) for path in package.rglob("*.py") if starts_task(path.read_text())
    }
    assert users == {"system/internal_errors.py", "web/findings.py", "web/server.py"}
