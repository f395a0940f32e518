"""IronKV gives the answers that Redis gave, with JSON 8.4.5, to 6,042 random commands in RESP2 and RESP3.

A line of `recorded_answers.jsonl.gz` is either {"setup": [command, ...]}, or has a command, its protocol and
the reply. Strings are bytes in Latin-1, and an error is {"error": text}. After each write, the next line
reads the whole document.
"""

import gzip
import json
from collections.abc import Callable, Iterator
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from tests.state.commands.local import Local
from tests.support.virtual_cluster import VirtualNode

FAULTS_OF_REDIS = [["JSON.CLEAR", "k", "['a'][0][0][1]"], ["JSON.GET", "k"]]
"""Redis fails with "bad object" for an element of an array that has only numbers. IronKV sets it to 0."""

Ask = Callable[[list[bytes], int], bytes]
"""(request, protocol) -> the bytes of the reply."""


def read_reply(stream: BytesIO) -> Any:
    line = stream.readline().decode("latin-1")
    kind = line[0]
    text = line[1:-2]
    if kind == "_" or (kind in "$*" and text == "-1"):
        return None
    if kind == "$":
        return stream.read(int(text) + 2)[:-2].decode("latin-1")
    if kind == "*":
        return [read_reply(stream) for _ in range(int(text))]
    if kind == "-":
        return {"error": text}
    return {"+": str, ":": int, ",": float}[kind](text)


def comparable(command: list[str], reply: Any) -> str:
    """Return a reply in a form that tells 1 from 1.0. Redis has no order for the paths of one JSON.GET."""
    if command[0] == "JSON.GET" and len(command) > 3 and "INDENT" not in command and type(reply) is str:
        return repr(sorted(json.loads(reply).items()))
    return repr(reply)


def differences(ask: Ask) -> Iterator[list[str]]:
    """Yield the commands whose reply, or whose error text, differs from the recorded one."""

    def run(command: list[str], protocol: int) -> Any:
        return read_reply(BytesIO(ask([word.encode("latin-1") for word in command], protocol)))

    with gzip.open(Path(__file__).with_name("recorded_answers.jsonl.gz")) as lines:
        for line in map(json.loads, lines):
            for command in line.get("setup", ()):
                run(command, 2)
            if command := line.get("command"):
                reply = run(command, line["protocol"])
                if comparable(command, reply) != comparable(command, line["reply"]):
                    yield command


@pytest.mark.slow
def test_a_node_gives_the_recorded_answers(node: VirtualNode) -> None:
    clients = {2: node.client(), 3: node.client()}
    clients[3].ask("HELLO 3")

    def ask(args: list[bytes], protocol: int) -> bytes:
        client = clients[protocol]
        client.transport.sent.clear()
        client.raw(encode(args))
        node.cluster.settle()
        return bytes(client.transport.sent)

    assert list(differences(ask)) == FAULTS_OF_REDIS


def test_the_handlers_give_the_recorded_answers() -> None:
    assert list(differences(Local(1_000).ask)) == FAULTS_OF_REDIS
