"""Hosts for nodes: network namespaces around a bridge, which has its own namespace.

The run removes all namespaces at its end. This needs root and the right to create namespaces. The machine's
own network is not changed.
"""

import contextlib
import ctypes
import os
import secrets
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, Self

from tests.programs import IP, IPTABLES, TC, Program

CLONE_NEWNET: Final = 0x40000000
BRIDGE: Final = "10.77.0.1"
SECOND_BRIDGE: Final = "10.77.0.254"
"""Another address of the bridge, for a second name server."""


class NotAllowed(RuntimeError):
    """This machine lacks a program or a right that a run needs."""


def needed(program: Program) -> str:
    """Return the path of a program. Raises NotAllowed if it is missing."""
    path = program.find()
    if path is None:
        raise NotAllowed(program.complaint)
    return path


class Network:
    """Network of a run. `hub` holds bridge and clients. Hosts have their own namespaces, from 10.77.0.2."""

    def __init__(self, hosts: int) -> None:
        """Prepare the network of so many hosts. Raises NotAllowed, as entering it does."""
        self._ip_path = needed(IP)
        self._iptables_path = needed(IPTABLES)
        self._prefix = f"ironkv{os.getpid()}-{secrets.token_hex(3)}"  # a process may have several networks
        self.hub = f"{self._prefix}hub"
        self.hosts = [f"{self._prefix}n{number + 1}" for number in range(hosts)]
        self.addresses = [f"10.77.0.{number + 2}" for number in range(hosts)]
        self._made: list[str] = []

    def __enter__(self) -> Self:
        try:
            self._make()
        except (OSError, subprocess.CalledProcessError) as error:
            self.close()
            raise NotAllowed(f"network namespaces cannot be made here: {error}") from error
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _make(self) -> None:
        self._add(self.hub)
        self._ip(self.hub, "link add bridge type bridge", f"addr add {BRIDGE}/24 dev bridge")
        self._ip(self.hub, f"addr add {SECOND_BRIDGE}/24 dev bridge", "link set bridge up", "link set lo up")
        for number, (host, address) in enumerate(zip(self.hosts, self.addresses, strict=True)):
            self._add(host)
            self._ip(self.hub, f"link add to{number} type veth peer name eth0 netns {host}")
            self._ip(self.hub, f"link set to{number} master bridge up")
            self._ip(host, f"addr add {address}/24 dev eth0", "link set eth0 up", "link set lo up")
        self.heal()  # this fails if the kernel has no packet filter, which must not show only amid the run

    def _add(self, name: str) -> None:
        _run(self._ip_path, "netns", "add", name)
        self._made.append(name)

    def _ip(self, namespace: str, *orders: str) -> None:
        for order in orders:
            _run(self._ip_path, "-n", namespace, *order.split())

    def enter(self) -> None:
        """Move this thread, and the threads that it starts later, into the hub (setns(2))."""
        with Path("/run/netns", self.hub).open("rb") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET) != 0:
                raise NotAllowed(f"setns: {os.strerror(ctypes.get_errno())}")

    def inside(self, host: int) -> tuple[str, ...]:
        """Return the prefix that runs a command on this host."""
        return (self._ip_path, "netns", "exec", self.hosts[host])

    def inside_with_cgroups(self, host: int) -> tuple[str, ...]:
        """Like `inside`, but the command still sees /sys/fs/cgroup, which `ip netns exec` hides."""
        return ("nsenter", f"--net=/run/netns/{self.hosts[host]}")

    # -- faults: packets from host `sender` to `receiver` are dropped

    def cut(self, sender: int, receiver: int) -> None:
        self._rule(sender, "-A", "-d", self.addresses[receiver])

    def disconnect(self, sender: int) -> None:
        self._rule(sender, "-A", "-o", "eth0")

    def unplug(self, host: int) -> None:
        """Take a host's link down for good. Unlike after `disconnect`, the host does not even answer ARP."""
        self._ip(self.hosts[host], "link set eth0 down")

    def cut_from_clients(self, sender: int) -> None:
        self._rule(sender, "-A", "-d", BRIDGE)

    def drop_large_packets(self, sender: int, receiver: int) -> None:
        """Drop packets above 1,400 bytes without an ICMP error, as a tunnel with a wrong MTU does."""
        self._rule(sender, "-A", "-d", self.addresses[receiver], "-m", "length", "--length", "1401:65535")

    def forget_connection(self, sender: int, port: int) -> None:
        """Drop the packets of the connection that a host has opened from this port, and of no other."""
        self._rule(sender, "-A", "-p", "tcp", "--sport", str(port))
        _run(*self.inside(sender), self._iptables_path, *f"-A INPUT -p tcp --dport {port} -j DROP".split())

    def refuse_new_connections(self, sender: int, receiver: int) -> None:
        self._rule(sender, "-A", "-d", self.addresses[receiver], "-p", "tcp", "--syn")

    def limit_throughput(self, sender: int, mbit: int) -> None:
        _shape(self.hosts[sender], "eth0", mbit)

    def limit_throughput_to(self, receiver: int, mbit: int) -> None:
        _shape(self.hub, f"to{receiver}", mbit)

    def start_firewall(self, host: int, idle_s: int, *, spares_clients: bool = True) -> None:
        """Put a stateful firewall in front of a host. The firewall forgets idle connections.

        It silently drops the packets of connections that it does not know. That includes all connections
        that are open now, as after the restart of a firewall. With `spares_clients`, packets from the hub
        bypass the firewall.
        """
        settings = "/proc/sys/net/netfilter/nf_conntrack_tcp"
        script = f"echo 0 > {settings}_loose && echo {idle_s} > {settings}_timeout_established"
        _run(*self.inside(host), "sh", "-c", script)
        senders = f"! -s {BRIDGE}" if spares_clients else ""
        rule = f"-A INPUT {senders} -p tcp -m conntrack --ctstate INVALID -j DROP"
        _run(*self.inside(host), self._iptables_path, *rule.split())

    def stop_firewall(self, host: int) -> None:
        _run(*self.inside(host), self._iptables_path, "-F", "INPUT")

    @contextlib.contextmanager
    def resetting(self, hosts: Iterable[int]) -> Iterator[None]:
        """During a block, let these hosts answer each TCP packet of another host with a reset."""
        rule = f"INPUT ! -s {BRIDGE} -p tcp ! --tcp-flags RST RST -j REJECT --reject-with tcp-reset".split()
        with contextlib.ExitStack() as stack:
            for host in hosts:
                _run(*self.inside(host), self._iptables_path, "-A", *rule)
                stack.callback(_run, *self.inside(host), self._iptables_path, "-D", *rule)
            yield

    @contextlib.contextmanager
    def blocking_ports(self, ports: Iterable[int]) -> Iterator[None]:
        """During a block, drop all packets to and from these TCP ports inside the hub."""
        iptables = (self._ip_path, "netns", "exec", self.hub, self._iptables_path)
        for port in ports:
            for end in ("--sport", "--dport"):
                _run(*iptables, *f"-A INPUT -p tcp {end} {port} -j DROP".split())
        try:
            yield
        finally:
            _run(*iptables, "-F", "INPUT")

    def forget_connections_to(self, ports: Iterable[int]) -> None:
        """Drop all packets of the open connections to these TCP ports inside the hub, but allow new ones.

        The connections are told apart by the client's port: Linux has chosen it below 61000 so far, and
        chooses it above from now on. So this works only once in a network.
        """
        hub = (self._ip_path, "netns", "exec", self.hub)
        _run(*hub, "sh", "-c", "echo 61000 65535 > /proc/sys/net/ipv4/ip_local_port_range")
        listed = ",".join(map(str, ports))
        for server, client in (("--sports", "--dport"), ("--dports", "--sport")):
            rule = f"-A INPUT -p tcp {client} 0:60999 -m multiport {server} {listed} -j DROP"
            _run(*hub, self._iptables_path, *rule.split())

    @contextlib.contextmanager
    def throttling_ports(self, ports: Iterable[int], mbit: int) -> Iterator[None]:
        """During a block, let the connections of these TCP ports on the hub's loopback share `mbit`."""
        tc = (needed(TC), "-n", self.hub)
        _run(*tc, "qdisc", "add", "dev", "lo", "root", "handle", "1:", "htb")
        try:
            _run(*tc, *f"class add dev lo parent 1: classid 1:1 htb rate {mbit}mbit".split())
            for port in ports:
                for end in ("sport", "dport"):
                    match = f"u32 match ip {end} {port} 0xffff"
                    _run(*tc, *f"filter add dev lo parent 1: protocol ip {match} flowid 1:1".split())
            yield
        finally:
            _run(*tc, "qdisc", "del", "dev", "lo", "root")

    def move(self, host: int) -> str:
        """Give a host another address, and return that. Packets to the old address are dropped silently."""
        address = f"10.77.0.{host + 102}"
        self._ip(self.hosts[host], f"addr add {address}/24 dev eth0")
        _run(*self.inside(host), self._iptables_path, "-A", "INPUT", "-d", self.addresses[host], "-j", "DROP")
        self._ip(self.hosts[host], f"route replace 10.77.0.0/24 dev eth0 src {address}")
        self.addresses[host] = address
        return address

    def limit_ports(self, host: int, count: int) -> None:
        """Leave a host only this many local ports for its new connections to each address."""
        ports = f"20000 {20000 + count - 1}"
        _run(*self.inside(host), "sh", "-c", f"echo {ports} > /proc/sys/net/ipv4/ip_local_port_range")

    def heal(self) -> None:
        for host in range(len(self.hosts)):
            _run(*self.inside(host), self._iptables_path, "-F", "OUTPUT")

    def _rule(self, host: int, what: str, *match: str) -> None:
        _run(*self.inside(host), self._iptables_path, what, "OUTPUT", *match, "-j", "DROP")

    def close(self) -> None:
        for name in reversed(self._made):
            subprocess.run([self._ip_path, "netns", "del", name], check=False, capture_output=True)
        self._made.clear()


def _shape(namespace: str, device: str, mbit: int) -> None:
    """Limit the throughput of the packets that leave a device. Their queue is short."""
    order = f"-n {namespace} qdisc add dev {device} root tbf rate {mbit}mbit burst 32k latency 50ms"
    _run(needed(TC), *order.split())


def _run(*words: str) -> None:
    subprocess.run(words, check=True, capture_output=True)
