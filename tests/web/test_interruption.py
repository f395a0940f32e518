"""A command of the console ends with its HTTP connection, and a hopeless removal is refused immediately."""

import asyncio
import gc
import http.client
import json
import socket
import threading
from concurrent.futures import Future
from contextlib import closing, contextmanager
from types import SimpleNamespace

import pytest

from ironkv.config.settings import HttpSection
from ironkv.testing import free_ports, wait_for
from ironkv.web import command_runner, server
from ironkv.web.node_adapter import NodeAdapter
from tests.support.exceptions import never_fails
from tests.support.hung_node import Hung
from tests.support.web_console import wait_for_blocked, wait_until_missed
from tests.web.conftest import TOKEN, get, settled

pytestmark = pytest.mark.system


@contextmanager
def waiting_shell(port, line):
    """Send a line of the shell, and close the connection at the end of the block."""
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        connection.request("POST", "/api/command", json.dumps({"line": line}), headers)
        yield connection


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_pop_whose_page_has_gone_takes_no_job(with_token, role):
    leader = settled(with_token).wait_for_leader()
    asked = leader if role == "leader" else with_token.followers(leader)[0]
    with leader.connect() as client:
        with waiting_shell(asked.settings.http_port, "BRPOP jobs 0"):
            wait_for_blocked(client, 1)
        wait_for_blocked(client, 0)
        client.call("LPUSH", "jobs", "job")
        assert client.call("RPOP", "jobs") == b"job"


class Unanswering(Hung):
    """A node that begins a command, and never answers. `_ask` never learns that the command has begun."""

    def __init__(self):
        self.has_begun = threading.Event()
        self.is_aborted = threading.Event()

    def call(self, work):
        if "run_command" in work.__code__.co_names:
            work()
        return Future()

    def run_command(self, words, database, client, result):
        result.add_done_callback(lambda ended: ended.cancelled() and self.is_aborted.set())
        self.has_begun.set()


def test_a_command_that_is_just_beginning_is_aborted_too_and_leaves_no_cycle(monkeypatch):
    def timeouts():
        found = [each for each in gc.get_objects() if isinstance(each, asyncio.Timeout | command_runner.Call)]
        return sum("[active]" not in repr(each) for each in found)  # the console's charts wait, too

    monkeypatch.setattr(server, "ANSWER_S", 600)
    monkeypatch.setattr(command_runner, "TIMEOUT_S", 600)
    (port,) = free_ports(1)
    node = Unanswering()
    running = server.HttpServer(HttpSection(port=port, token=TOKEN), node)
    running.start(socket.create_server(("127.0.0.1", port)), never_fails)
    gc.collect()
    gc.disable()
    try:
        before = timeouts()
        with waiting_shell(port, "BRPOP jobs 0"):
            assert node.has_begun.wait(30)
        assert node.is_aborted.wait(30)
        wait_for(lambda: timeouts() <= before, "nothing of the request is left", 30)
    finally:
        gc.enable()
        running.stop()


def test_a_waiting_change_of_members_ends_with_its_page(make_cluster):
    cluster = make_cluster().boot()
    leader = cluster.elect()
    healthy, down = cluster.followers()
    cluster.isolate(down.id)
    cluster.advance(3000)
    leader.client().send(f"RAFT REMOVE {healthy.id}")  # the console's change waits behind this one
    result = Future()
    adapter = SimpleNamespace(_node=leader)
    NodeAdapter.change_members(adapter, ["add", "node9", "10.0.0.1", "7009", "8009"], "console", result)
    assert result.cancel()
    cluster.heal()
    cluster.advance(5000)
    assert leader.core.configuration.everybody == {leader.id, down.id}


def test_every_console_refuses_to_remove_a_healthy_node_while_another_is_down(with_token):
    leader = settled(with_token).wait_for_leader()
    healthy, down = with_token.followers(leader)
    down.kill()
    try:
        for asked in (leader, healthy):
            wait_until_missed(asked, down)
            for removed in (leader, healthy):
                answer = get(asked, f"/api/members/remove?id={removed.id}", TOKEN, "POST")
                assert answer.status == 409
                assert f"no majority, because {down.id} is down" in answer.text
    finally:
        with_token.start()
    settled(with_token)
    with with_token.connect_to_leader() as client:
        assert len(client.call("RAFT", "MEMBERS")) == 3
