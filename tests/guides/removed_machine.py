"""Tries the files of a removed machine at each port of the test's cluster, and prints what they open.

Arguments: a copy of that machine's /etc/ironkv, the port of the local proxy, and the hosts of the nodes.
"""

import socket
import ssl
import sys
import tomllib
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path

from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.cli.production.node_file import checked
from ironkv.config.settings import Settings
from ironkv.features.cluster.joining import WRONG_PROOF
from ironkv.replication.peers import wire
from ironkv.replication.peers.secret import channel_binding, join_proof, nonce, proof
from ironkv.state.tables.feature_level import LEVEL

TIMEOUT_S = 30


def logs_in(client: Client, user: str, password: str) -> bool:
    try:
        client.call("AUTH", user, password)
    except ErrorReply as error:
        if error.code != "WRONGPASS":
            raise
        return False
    return True


def may_join(client: Client, settings: Settings) -> bool:
    """Ask to join a cluster of another name. A node checks the proof first, and the members stay the same."""
    request = [b"another", b"id", b"host", b"7000", b"7001", b"LEARNER"]
    given = join_proof([settings.cluster.secret.encode()], client.call("RAFT", "CHALLENGE"), request)
    try:
        client.call("RAFT", "JOIN", *request, given)
    except ErrorReply as error:
        return str(error) != WRONG_PROOF
    raise AssertionError("a node of another cluster has joined")


def is_accepted_as_peer(host: str, settings: Settings, context: ssl.SSLContext) -> bool:
    """Do the handshake of a node. The other side sends its own proof only if it accepts ours."""
    secret = settings.cluster.secret.encode()
    mine = wire.Hello(wire.VERSION, settings.cluster.name, settings.node.id, 1, nonce(secret), LEVEL)
    plain = socket.create_connection((host, settings.cluster.port), TIMEOUT_S)
    with context.wrap_socket(plain, server_hostname=host) as link, link.makefile("rb") as stream:

        def receive() -> object:
            head = stream.read(wire.HEAD.size)
            return head and wire.parse(stream.read(wire.HEAD.unpack(head)[0]), host, mine.node)

        link.sendall(wire.hello(*mine[1:]))
        theirs = receive()
        assert isinstance(theirs, wire.Hello)
        given = proof([secret], dialled=True, dialler=mine, acceptor=theirs, binding=channel_binding(link))
        link.sendall(wire.proof(given))
        try:
            return isinstance(receive(), wire.Proof)
        except ConnectionError, ssl.SSLEOFError:
            return False


def open_doors(disk: Path, proxy_port: int, hosts: list[str]) -> Iterator[str]:
    (file,) = disk.glob("*.toml")
    settings = checked(tomllib.loads(file.read_text()), str(file))
    context = ssl.create_default_context(cafile=disk / "ca.pem")
    context.load_cert_chain(disk / "node.pem")
    logins = {"admin": (disk / "admin.secret").read_text().strip(), "default": settings.server.requirepass}
    for user, password in logins.items():
        with Client("127.0.0.1", proxy_port, TIMEOUT_S) as client:
            if logs_in(client, user, password):
                yield "proxy"
    for host in hosts:
        with Client(host, settings.server.port, TIMEOUT_S, context, host) as client:
            if may_join(client, settings):
                yield "join"
            yield from (user for user, password in logins.items() if logs_in(client, user, password))
        if is_accepted_as_peer(host, settings, context):
            yield "peer"
        for path in ("/api/node", "/status"):
            with closing(
                HTTPSConnection(host, settings.http.port, timeout=TIMEOUT_S, context=context)
            ) as web:
                web.request("GET", path, headers={"Authorization": f"Bearer {settings.http.token}"})
                if web.getresponse().status != 401:
                    yield "console"


if __name__ == "__main__":
    print(*open_doors(Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]))
