"""Faults that stay, for the liveness mode (`liveness`).

Each function injects a fault, and most never heal it. The function then does what makes processes connect
anew, such as a restart or a failover, as far as a healthy majority remains. It also checks that the cause is
named.
"""

import contextlib
import os
import re
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection
from itertools import product
from pathlib import Path
from random import Random
from typing import Any, Final

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.testing import wait_for
from tests.chaos.hosts import FIRST, ROOT
from tests.chaos.liveness import (
    BOUND_S,
    HOSTS,
    HTTP_PORT,
    PATIENCE_S,
    PORT,
    PROMPT_S,
    Site,
    SiteNode,
    SiteProxy,
    name_of,
)
from tests.chaos.name_servers import ADDRESSES
from tests.chaos.network import Network, needed
from tests.programs import HAPROXY
from tests.sim.checks import Violation, must
from tests.support.certificates import for_servers_only

FOUND_S: Final = 3.0
"""Seconds within which a node that listens at a new IP address must be found."""
HANDOVER_S: Final = 30.0
"""Seconds within which a sick leader must have handed over, and writes must be prompt again."""
IDLE_S: Final = 30
"""Seconds after which the firewall forgets an idle connection."""
FAILOVER_TIMEOUT_S: Final = 10.0
"""Default of the proxy's `--failover-timeout`."""
NOBODY: Final = 65534

Fault = Callable[[Site], None]
FAULTS: Final[dict[str, Fault]] = {}
"""Each fault by its name on the command line."""


def lasting(fault: Fault) -> Fault:
    FAULTS[fault.__name__.replace("_", "-")] = fault
    return fault


def run(name: str, directory: Path, clients: int, seed: int, say: Callable[[str], None]) -> float:
    """Run one fault on a new site, and return the longest time (s) until new clients were served.

    Raises Violation, AssertionError or NotAllowed. The calling thread stays in a network that is removed.
    """
    fault = FAULTS[name]
    needs_tls = fault in (certificate_for_servers_only, certificates_that_hang)
    uses_tls = needs_tls or Random(f"{seed} {name}").random() < 0.5
    say(f"{name}, {'with' if uses_tls else 'without'} TLS")
    directory.mkdir()
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(Network(HOSTS))
        network.enter()
        site = Site(stack, network, directory, say, uses_tls=uses_tls)
        try:
            site.start()
            with site.load(clients, seed):
                fault(site)
        except BaseException:
            site.keep_data()
            raise
        return site.longest_s


def _must_contain(text: str, words: str) -> None:
    if words not in text:
        raise Violation(f"{words!r} is missing in {text[-2000:]!r}")


# -- the log


def _serve_without_log(site: Site, reason: str) -> None:
    for node in site.nodes:
        node.call("SAVE")  # a snapshot writes log lines, as an election does
    site.must_serve()
    site.doctor_must_say("log", reason)
    site.fail_over()


@lasting
def log_of_another_user(site: Site) -> None:
    """Create the new log files of all nodes with another owner, as a wrong rule of logrotate does."""
    for node in site.nodes:
        node.log_file.rename(node.home / "node.log.1")
        new = node.home / "new.log"
        new.touch(0o644)
        os.chown(new, NOBODY, NOBODY)
        new.replace(node.log_file)
    _serve_without_log(site, "Permission denied")


@lasting
def log_on_a_full_disk(site: Site) -> None:
    for node in site.nodes:
        node.log_file.rename(node.home / "node.log.1")
        (node.home / "new.log").symlink_to("/dev/full")
        (node.home / "new.log").replace(node.log_file)
    _serve_without_log(site, "No space left")


# -- DNS


@lasting
def first_name_server_silent(site: Site) -> None:
    """Make each lookup take 5 s. Even processes that start must work."""
    site.dns.silent = {ADDRESSES[0]}
    site.must_serve()
    site.restart(site.follower())
    site.fail_over()
    site.say("the proxy restarts")
    site.proxy.kill()
    site.proxy.start_serving()
    site.must_serve()


@lasting
def dns_down(site: Site) -> None:
    """Silence both name servers, and then reset all connections, as a firewall does when it restarts."""
    site.dns.silent = set(ADDRESSES)
    site.must_serve()
    site.say("all connections of the nodes are reset")
    with site.network.resetting(range(FIRST)):
        time.sleep(2)
    site.must_serve()
    for node in site.nodes:
        site.wait_until_member(node, BOUND_S)
    site.fail_over()
    site.doctor_must_say("dns", "cannot resolve")


@lasting
def node_at_a_new_address(site: Site) -> None:
    """Let a node return under its name, as a pod does. Its old address drops all packets."""
    node = site.follower()
    node.kill()
    address = site.network.move(node.number)
    node.settings = replace(node.settings, host=address)
    time.sleep(2)  # the others are amid attempts at the old address now
    node.start()
    wait_for(node.facts, f"{node.id} listens", PATIENCE_S, 0.1)
    site.dns.records[name_of(node.number)] = address
    began = time.monotonic()
    site.wait_until_member(node, FOUND_S)
    wait_for(lambda: _is_polled(node), f"the proxy polls {node.id}", FOUND_S, 0.1)
    site.say(f"{node.id} is found at {address} after {time.monotonic() - began:.1f} s")
    site.fail_over()


def _is_polled(node: SiteNode) -> bool:
    return "proxy0" in info(node.call("INFO", "health"))


@lasting
def stranger_at_an_old_address(site: Site) -> None:
    """Give a node's address to a staging cluster with the same name and secret, while DNS is down."""
    site.dns.silent = set(ADDRESSES)
    time.sleep(4)  # until then, the last lookups still vouch for the address
    gone = site.follower()
    gone.kill()
    stranger = SiteNode(site, gone.number, is_stranger=True)
    stranger.start()
    wait_for(lambda: (facts := stranger.facts()) and facts.role == "leader", "it leads", PATIENCE_S, 0.1)
    leader = site.leader()
    # With TLS, the stranger is the first to object, because it does not know the hosts of its callers.
    reason = "during the handshake" if site.uses_tls else "DNS has not confirmed"
    wait_for(lambda: reason in leader.log_file.read_text(), "it is refused", BOUND_S, 0.1)
    site.must_serve()
    if site.sees(leader, gone) or stranger.call("DBSIZE"):
        raise Violation("the stranger passes for a member")


# -- certificates


@lasting
def certificate_for_servers_only(site: Site) -> None:
    """Restart a follower with a certificate that is not valid for clients, so it cannot call the others."""
    node = site.follower()
    node.kill()
    for_servers_only(node.certificate, site.authority)
    node.start()
    site.doctor_must_say("certificates", "clientAuth")
    site.doctor_must_say("links", "certificate purpose")
    site.must_serve()


@lasting
def certificates_that_hang(site: Site) -> None:
    """Make reading the certificate block on all nodes, as on a network file system whose server is gone."""
    for node in site.nodes:
        os.mkfifo(node.home / "pipe")
        (node.home / "pipe").replace(node.certificate)
    site.doctor_must_say("certificates", "has been hanging")
    site.must_serve()
    site.fail_over()


# -- one of two proxies


def _second_proxy(site: Site) -> SiteProxy:
    proxy = SiteProxy(site, FIRST + 1)
    proxy.start_serving()
    return proxy


def _must_explain(site: Site, proxy: SiteProxy, reason: str) -> None:
    """Check that a proxy refuses new clients with the reason, and that the other proxy serves."""
    began = time.monotonic()
    error = proxy.write_as_new_client()
    site.say(f"a client of {proxy.id} gets: {error}")
    if not error.startswith("LOADING ") or time.monotonic() - began > BOUND_S:
        raise Violation(f"a new client gets {error!r} after {time.monotonic() - began:.1f} s")
    _must_contain(error, re.sub(r"node\d\.chaos\.test", "<hidden>", reason))  # the client has no login
    # Another failure of the same node may have been logged first, which delays this line.
    wait_for(lambda: reason in proxy.log_path.read_text(), f"the log says {reason!r}", BOUND_S, 0.2)
    site.doctor_must_say("proxies", reason)
    site.must_serve()


@lasting
def proxy_without_free_ports(site: Site) -> None:
    """Leave a proxy four local ports, and let as many clients keep theirs."""
    proxy = _second_proxy(site)
    site.network.limit_ports(proxy.number, 4)
    with contextlib.ExitStack() as clients:
        for _ in range(4):
            clients.enter_context(proxy.connect()).call("PING")
        _must_explain(site, proxy, "no local port is free")


@lasting
def proxy_cut_from_the_leader(site: Site) -> None:
    """Drop only the packets between one proxy and the leader, so there is no election."""
    proxy = _second_proxy(site)
    leader = site.leader()
    with proxy.connect() as client:
        client.call("INCR", "old client")
        site.network.cut(proxy.number, leader.number)
        site.network.cut(leader.number, proxy.number)
        try:
            client.call("INCR", "old client")
        except ErrorReply as error:
            site.say(f"a write in flight gets: {error}")
            _must_contain(str(error), "UNKNOWN the proxy got no reply")
        else:
            raise Violation("a write has passed the partition")
    _must_explain(site, proxy, f"cannot connect to {name_of(leader.number)}")


# -- clients of the nodes


def _start_haproxy(site: Site) -> int:
    """Run deploy/haproxy/haproxy.cfg in front of the nodes, and return its port on the loopback interface."""
    text = (ROOT / "deploy" / "haproxy" / "haproxy.cfg").read_text()
    text = text.replace(f"bind :{PORT}", f"bind 127.0.0.1:{PORT}")
    for node in site.nodes:
        text = text.replace(f"10.0.0.{node.number + 1}:", f"{node.host}:")
    path = site.directory / "haproxy.cfg"
    path.write_text(text)
    words = [needed(HAPROXY), "-q", "-db", "-f", str(path)]
    haproxy = site.stack.enter_context(subprocess.Popen(words, stderr=subprocess.DEVNULL))
    site.stack.callback(haproxy.kill)
    return PORT


def _is_ready(node: SiteNode) -> bool:
    """Return whether Kubernetes would send new connections for the nodes' service to this node."""
    with contextlib.closing(HTTPConnection(node.host, HTTP_PORT, timeout=PROMPT_S)) as connection:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == HTTPStatus.OK


def _node_behind(client: redis.Redis) -> str:
    with contextlib.suppress(redis.ConnectionError):
        return str(client.info("server")["ironkv_node_id"])
    return ""


def _must_reach_majority(site: Site, name: str, client: redis.Redis) -> None:
    """Write until a write succeeds. The write that has failed must not have taken effect."""
    began = time.monotonic()
    while time.monotonic() - began < BOUND_S:
        with contextlib.suppress(redis.ConnectionError, redis.TimeoutError):
            if (count := client.incr(name)) != 1:
                raise Violation(f"the first write of the client of {name} that succeeds returns {count}")
            site.say(f"the client of {name} reaches the majority after {time.monotonic() - began:.1f} s")
            return
        time.sleep(0.1)
    raise Violation(f"the client of {name} does not reach the majority within {BOUND_S:g} s")


@lasting
def isolated_node(site: Site) -> None:
    """Cut the leader off from the other nodes. Its clients, set up by docs/clients.md, must leave."""
    sick = site.leader()
    others = [node for node in site.nodes if node is not sick]

    class ThroughService(redis.Connection):
        """A connection to the nodes' Kubernetes service, which picks the sick node while that is ready."""

        def _connect(self) -> socket.socket:
            self.host = next(filter(_is_ready, [sick, *others]), sick).host
            return super()._connect()

    once: dict[str, Any] = {"socket_timeout": 5, "retry": Retry(NoBackoff(), 0)}
    sentinel = redis.Sentinel([(node.host, PORT) for node in (sick, *others)], sentinel_kwargs=once)
    clients = {
        "HAProxy": redis.Redis("127.0.0.1", _start_haproxy(site), **once | {"socket_timeout": PATIENCE_S}),
        "Sentinel": sentinel.master_for("mymaster", **once),
        "the service": redis.Redis.from_pool(redis.ConnectionPool(ThroughService, **once)),
    }
    time.sleep(1)  # HAProxy finds the leader
    with site.resolving_names():
        for name, client in clients.items():
            site.stack.callback(client.close)
            must(_node_behind(client) == sick.id, f"the client of {name} begins at the leader")
        for node in others:
            site.network.cut(sick.number, node.number)
            site.network.cut(node.number, sick.number)
        with ThreadPoolExecutor() as threads:
            list(threads.map(partial(_must_reach_majority, site), clients, clients.values()))
    site.must_serve()


def _abandon_writes(site: Site, entries: list[SiteProxy | SiteNode], cut_s: float) -> list[str]:
    """Cut proxies or followers off, while six clients of each send `SET key old` and hang up.

    The cut lasts for `cut_s` seconds, and at least until all clients are dropped. Return their keys.
    """
    with contextlib.ExitStack() as stack:
        clients = {
            f"{entry.id} {cut_s} {number}": stack.enter_context(Client(entry.host, PORT, PATIENCE_S))
            for entry in entries
            for number in range(6)
        }
        for key, client in clients.items():
            client.call("SET", key, "first")
        began = time.monotonic()
        for entry, node in product(entries, site.nodes):
            site.network.cut(entry.number, node.number)
        for key, client in clients.items():
            client.send(("SET", key, "old"))
            client.socket.shutdown(socket.SHUT_WR)  # unlike a close, this lets the client see the drop
        for entry, node in product(entries, site.nodes):
            site.network.cut(node.number, entry.number)
        must(all(client.closed_by_server() for client in clients.values()), "a client is not dropped")
    time.sleep(max(0, began + cut_s - time.monotonic()))
    site.network.heal()
    return [*clients]


@lasting
def clients_that_leave_during_a_cut(site: Site) -> None:
    """Let a proxy and a follower drop writes that their kernels hold. These must not arrive after the cut."""
    proxy = _second_proxy(site)
    for cut_s in (0, 15):
        keys = _abandon_writes(site, [proxy, site.follower()], cut_s)
        time.sleep(cut_s + 5)  # TCP doubles the pause between two retransmissions
        arrived = [key for key in keys if site.leader().call("GET", key) != b"first"]
        must(not arrived, f"dropped writes have arrived: {arrived}")
    site.must_serve()


# -- a sick leader


def _has_successor(site: Site, sick: SiteNode) -> bool:
    others = [node for node in site.nodes if node is not sick]
    return any((facts := node.facts()) and facts.role == "leader" for node in others)


@lasting
def stalled_leader(site: Site) -> None:
    """Stop the leader for 180 ms of every 200, as a noisy neighbour would."""
    sick = site.leader()
    process = sick.process()
    assert process is not None
    is_over = threading.Event()

    def stall() -> None:
        while not is_over.is_set():
            process.send(signal.SIGSTOP)
            time.sleep(0.18)
            process.send(signal.SIGCONT)
            time.sleep(0.02)

    thread = threading.Thread(target=stall)
    thread.start()
    site.stack.callback(thread.join)
    site.stack.callback(is_over.set)
    site.must_serve(HANDOVER_S, once=lambda: _has_successor(site, sick))


@lasting
def leader_with_a_full_disk(site: Site) -> None:
    """Fill the leader's disk up to its reserve. Writes wait until another node leads."""
    sick = site.leader()
    with (sick.disk / "filler").open("wb") as filler:
        # On a completely full disk, the leader could not write its journal, and would step down for that.
        os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(sick.disk).free - (4 << 20))
    site.must_serve(HANDOVER_S, once=lambda: _has_successor(site, sick))


# -- paths that carry probes, but no data


def _write_large_value(site: Site, size: int) -> None:
    began = time.monotonic()
    with site.proxy.connect() as client:
        client.call("SET", "large", "x" * size)
    site.say(f"a value of {size:,} bytes is written after {time.monotonic() - began:.1f} s")


@lasting
def leader_behind_a_wrong_mtu(site: Site) -> None:
    """Drop the leader's large packets to the other nodes. Its heartbeats and probes still arrive."""
    sick = site.leader()
    others = [node for node in site.nodes if node is not sick]
    for node in others:
        site.network.drop_large_packets(sick.number, node.number)
    _write_large_value(site, 3_000)
    site.must_serve(once=lambda: _has_successor(site, sick))
    for node in others:
        reason = f"the link from {sick.id} to {node.id} carries no data"
        site.doctor_must_say("links", reason)
        _must_contain(sick.log_file.read_text(), reason)


@lasting
def followers_behind_a_wrong_mtu(site: Site) -> None:
    """Drop the large packets to the leader. It never gets the large writes that the followers forward."""
    sick = site.leader()
    others = [node for node in site.nodes if node is not sick]
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(node.connect(PATIENCE_S)) for node in others]
        for node, client in zip(others, clients, strict=True):
            site.network.drop_large_packets(node.number, sick.number)
            client.send(("SET", "large", "x" * 3_000))
        if (replies := [client.read() for client in clients]) != ["OK", "OK"]:
            raise Violation(f"the clients of the followers get {replies}")
    site.must_serve(once=lambda: _has_successor(site, sick))


@lasting
def leader_that_cannot_connect(site: Site) -> None:
    """Reset the leader's connections, and from then on let only the other nodes open new ones."""
    sick = site.leader()
    for node in site.nodes:
        site.network.refuse_new_connections(sick.number, node.number)
    with site.network.resetting([sick.number]):
        time.sleep(0.3)
    site.must_serve(once=lambda: _has_successor(site, sick))
    site.doctor_must_say("links", f"{sick.id} has no connection to")


def _read_until(is_over: threading.Event, client: Client) -> None:
    with client:
        while not is_over.wait(0.1):
            client.call("GET", "new clients")


@lasting
def leader_with_a_slow_link(site: Site) -> None:
    """Let one value take 20 s to reach the followers. The leader must stay, and readers get no error."""
    leader = site.leader()
    site.network.limit_throughput(leader.number, 4)
    term = info(leader.call("INFO", "raft"))["raft_term"]
    is_over = threading.Event()
    readers = [site.proxy.connect(), *(node.connect(PATIENCE_S) for node in site.nodes)]
    with ThreadPoolExecutor(len(readers)) as threads, leader.connect(PATIENCE_S) as client:
        results = threads.map(partial(_read_until, is_over), readers)
        try:
            client.call("SET", "large", os.urandom(5 << 20))
        finally:
            is_over.set()
        list(results)
    if info(leader.call("INFO", "raft"))["raft_term"] != term:
        raise Violation("a slow link has caused an election")
    site.must_serve()


@lasting
def snapshot_over_a_slow_link(site: Site) -> None:
    """Let a follower fetch a snapshot of 3 MB over 1 Mbit/s, which takes far longer than any time limit."""
    leader = site.leader()
    behind = site.follower()
    behind.kill()
    with leader.connect(PATIENCE_S) as client:
        client.call("CONFIG", "SET", "snapshot.trailing_log_bytes", 0, "snapshot.trailing_log_entries", 0)
        client.pipeline([("SET", f"value {number}", os.urandom(100_000)) for number in range(30)])
        client.call("SAVE")
    site.network.limit_throughput_to(behind.number, 1)
    began = time.monotonic()
    behind.start()
    wait_for(lambda: "installed snapshot" in behind.log_file.read_text(), "it arrives", 2 * PATIENCE_S, 0.2)
    site.say(f"{behind.id} has the snapshot after {time.monotonic() - began:.1f} s")
    site.must_serve()


@lasting
def firewall_that_forgets(site: Site) -> None:
    """Start a firewall that knows none of the open connections, and that later forgets idle ones."""
    for node in site.nodes:
        site.network.start_firewall(node.number, IDLE_S)
    site.must_serve()
    for node in site.nodes:
        site.wait_until_member(node, BOUND_S)
    time.sleep(10)  # by now, the nodes have also replaced the connections that carried nothing
    losses = [node.log_file.read_text().count(" lost") for node in site.nodes]
    with site.proxy.connect() as worker, site.proxy.connect() as producer:
        worker.send(("BLPOP", "jobs", 0))
        time.sleep(IDLE_S + 10)
        began = time.monotonic()
        producer.call("RPUSH", "jobs", "job")
        if worker.read() != [b"jobs", b"job"] or time.monotonic() - began > PROMPT_S:
            raise Violation(f"an idle worker has no job after {time.monotonic() - began:.1f} s")
    if losses != [node.log_file.read_text().count(" lost") for node in site.nodes]:
        raise Violation("the firewall has forgotten a link between two nodes")
    site.fail_over()


def _port_of_link(client: Client) -> int:
    """Return the local port of the link that the proxy has opened for one of its clients."""
    address = str(client.call("CLIENT", "INFO")).split()[1]
    return int(address.rpartition(":")[2])


@lasting
def dead_links_of_a_proxy(site: Site) -> None:
    """Let single links die while the polls work: an idle one, one before a write, and one in BLPOP."""
    with site.proxy.connect() as idle, site.proxy.connect() as writer, site.proxy.connect() as worker:
        site.network.forget_connection(site.proxy.number, _port_of_link(idle))
        idle_since = time.monotonic()
        site.network.forget_connection(site.proxy.number, _port_of_link(writer))
        if writer.call("INCR", "on a dead link") != 1 or time.monotonic() - idle_since > FAILOVER_TIMEOUT_S:
            raise Violation("a write on a dead link does not happen once, and in time")
        site.say(f"a write on a dead link is answered after {time.monotonic() - idle_since:.1f} s")
        site.doctor_must_say("proxies", "check firewalls and the MTU")

        port = _port_of_link(worker)
        worker.send(("BLPOP", "jobs", 0))
        time.sleep(0.5)
        site.network.forget_connection(site.proxy.number, port)
        began = time.monotonic()
        writer.call("RPUSH", "jobs", "job")
        if worker.read() != [b"jobs", b"job"] or time.monotonic() - began > FAILOVER_TIMEOUT_S:
            raise Violation("a worker on a dead link does not get its job in time")
        site.say(f"a worker on a dead link has its job after {time.monotonic() - began:.1f} s")

        time.sleep(max(0, idle_since + IDLE_S - time.monotonic()))
        began = time.monotonic()
        idle.call("INCR", "on a dead link")
        if time.monotonic() - began > PROMPT_S:
            raise Violation(f"an idle link was not replaced within {IDLE_S} s")
    site.must_serve()
