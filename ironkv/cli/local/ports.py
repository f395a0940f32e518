"""Chooses the ports of a new local cluster.

Applications connect to the proxy, so the proxy gets the port of Redis, as in production. One option is enough
to make way for a Redis server or for another cluster:

    options              proxy   fail-fast port   nodes
    none                 6379    6380             from 7000, or from 7100 if one of those is taken, and so on
    --proxy-port 6390    6390    6391             the same
    --port 7500          8500    8501             from 7500
"""

from collections.abc import Collection
from typing import Final, NamedTuple

from ironkv import exit_status
from ironkv.admin.local.processes import port_is_free
from ironkv.admin.local.proxy import HOST, PROXY_PORT
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.system.process_info import port_owner

PORT_MAX: Final = 65535
FIRST_NODE_PORT: Final = 7000
BLOCK: Final = 100
"""Distance between the first ports that are tried for the nodes. It leaves ports for further shards."""
PROXY_ABOVE: Final = 1000
"""Offset of the proxy's port from the first node's, if the user has chosen only the latter."""


class ClusterPorts(NamedTuple):
    """Ports of a local cluster, apart from those for HTTP."""

    nodes: range
    """The client port and the cluster port of the first node, then those of the second node, and so on."""
    proxy: int
    """0 for a cluster without a proxy."""
    fail_fast: int
    """0 for a proxy without that port."""


def choose_ports(
    node_count: int, first: int | None, proxy: int | None, fail_fast: int | None
) -> ClusterPorts:
    """Return free ports for a new cluster, given the options --port, --proxy-port and --fail-fast-port.

    None stands for an option that is missing. Raises WrongUsage, and Refused if a port is taken. The proxy
    never moves away from 6379 by itself: the application would then connect to whatever has that port.
    """
    size = 2 * node_count
    if first is not None:
        nodes = _check_node_ports(range(first, first + size))
        if proxy is None:
            proxy = free_port(first, PROXY_ABOVE, [*nodes, fail_fast or 0], "the proxy")
            if fail_fast is None:
                fail_fast = free_port(proxy, 1, nodes, "the proxy")
        elif fail_fast is None and proxy and proxy + 1 == first:  # the proxy is directly below the nodes
            fail_fast = free_port(proxy, 1, [proxy, *nodes], "the proxy")
    if proxy is None:
        proxy = PROXY_PORT
    if fail_fast is None:
        fail_fast = proxy + 1 if 0 < proxy < PORT_MAX else 0
    check_proxy_options(proxy, fail_fast)
    check_proxy_ports_are_free(proxy, fail_fast)
    if first is None:
        nodes = _free_block(size, (proxy, fail_fast))
    for port, option in ((proxy, "--proxy-port"), (fail_fast, "--fail-fast-port")):
        if port in nodes:
            raise WrongUsage(
                f"the proxy cannot have port {port}, because the nodes need {nodes[0]} to {nodes[-1]}: "
                f"choose another with {option}"
            )
    return ClusterPorts(nodes, proxy, fail_fast)


def check_proxy_options(port: int, fail_fast_port: int) -> None:
    """Raise WrongUsage if the proxy cannot have these two ports, where 0 stands for none."""
    if fail_fast_port and not port:
        raise WrongUsage("--fail-fast-port needs a proxy: add --proxy-port PORT")
    if fail_fast_port and fail_fast_port == port:
        raise WrongUsage(f"--fail-fast-port and --proxy-port must differ, but both would be {port}")


def check_proxy_ports_are_free(port: int, fail_fast_port: int) -> None:
    """Raise Refused if another program listens on one of the proxy's ports, where 0 stands for none."""
    for each, remedy in (
        (port, "--proxy-port, or 0 for no proxy"),
        (fail_fast_port, "--fail-fast-port, or 0 for none"),
    ):
        if each and not port_is_free(HOST, each):
            raise Refused(
                f"port {each}, which the proxy needs, is taken by {port_owner(each)}: "
                f"choose another with {remedy}",
                exit_status.UNAVAILABLE,
            )


def _check_node_ports(ports: range) -> range:
    if ports[-1] > PORT_MAX:
        raise WrongUsage(f"--port must be at most {PORT_MAX + 1 - len(ports)}: each node needs two ports")
    for each in ports:
        if not port_is_free(HOST, each):
            raise Refused(
                f"port {each} is taken by {port_owner(each)}, "
                f"and the cluster needs {ports[0]} to {ports[-1]}: choose others with --port",
                exit_status.UNAVAILABLE,
            )
    return ports


def _free_block(size: int, reserved: Collection[int]) -> range:
    for first in range(FIRST_NODE_PORT, PORT_MAX + 2 - size, BLOCK):
        ports = range(first, first + size)
        if all(each not in reserved and port_is_free(HOST, each) for each in ports):
            return ports
    raise Refused("no ports are free for the nodes: choose some with --port", exit_status.UNAVAILABLE)


def free_port(base: int, offset: int, reserved: Collection[int], purpose: str) -> int:
    """Return the port `base + offset`, or the next free port if that one is in use or `reserved`."""
    candidates: list[int] = [*range(base + offset, PORT_MAX + 1), *range(base - offset, 1024, -1)]
    for port in candidates:
        if port not in reserved and port_is_free(HOST, port):
            return port
    raise Refused(f"no port is free for {purpose}", exit_status.UNAVAILABLE)
