"""Replies that the proxy recognizes, changes or makes itself.

Throughout the package, `wire` is one whole reply in its encoded form. `resp.spans` finds where replies end.
The proxy decodes only the few replies whose contents it needs, and leaves that to hiredis.
"""

import re
from collections.abc import Iterable
from typing import Any, Final

import hiredis

from ironkv import errors
from ironkv.resp.replies import Push, encode
from ironkv.resp.spans import items_of
from ironkv.state.commands.redis_version import REDIS_VERSION
from ironkv.state.commands.table import Command
from ironkv.state.commands.transactions import ABORTED

PLAIN_INFO: Final = b"*1\r\n$4\r\ninfo\r\n"
"""The only request that the proxy answers in an outage (`info_in_outage`)."""

# The first byte of a reply gives its type.
ERROR: Final = ord("-")
ARRAY: Final = ord("*")
PUSH: Final = ord(">")

OK: Final = b"+OK\r\n"
QUEUED: Final = b"+QUEUED\r\n"
UNKNOWN: Final = errors.OutcomeUnknown(errors.UNKNOWN).wire
"""Error of a node that has lost its leadership. Proxies of all versions recognize it by its whole text."""
# No text of an unknown outcome may contain the word CLUSTERDOWN. A client that looks for that word in an
# error would conclude that nothing was done.
_TIMED_OUT: Final = (
    b"-UNKNOWN the proxy got no reply to this write within --failover-timeout, so it may or may not have "
    b"happened: "
)
LINK_LOST: Final = (
    b"-UNKNOWN the proxy lost its connection to the leader while this request was in flight, and the cluster "
    b"has not kept the reply: it may or may not have happened\r\n"
)
SLOW_LEADER: Final = b"-CLUSTERDOWN the leader has not accepted the proxy's connection in time\r\n"
NOAUTH: Final = b"-NOAUTH Authentication required.\r\n"
NOT_INSIDE: Final = b"-ERR Command not allowed inside a transaction\r\n"
DENIED: Final = (
    b"-DENIED The proxy is running in protected mode, and no password is set for the default user. In this "
    b"mode connections are only accepted from the loopback interface. Set a password, or restart the proxy "
    b"with '--protected-mode no' if it is not accessible from untrusted networks.\r\n"
)
INVALIDATE_CHANNEL: Final = b"__redis__:invalidate"
"""Channel on which a RESP2 client receives the invalidations of client-side caching."""

_NOT_SERVED: Final = re.compile(
    rb"-(?:%b: )?(?:CLUSTERDOWN |NOTLEADER |LOADING Redis is|MOVED \d+ \S+:\d+\r|REDIRECT \S+:\d+\r"
    rb"|TRYAGAIN (?:leadership|too many writes)"
    rb"|READONLY You can't write against a read only replica\.\r|UNBLOCKED force unblock)" % ABORTED.encode()
)


def is_not_served(wire: bytes) -> bool:
    """Return whether the reply `wire` says that the node is not the leader, or cannot serve data right now.

    Examples are NOTLEADER, MOVED and LOADING. The request has not run then, and can be sent to another node.

    A script can return any error, and applications use codes such as TRYAGAIN for their own purposes. The
    proxy must not hide such an error and run the script again, so for those codes the whole text must be that
    of the node's own error. A script could even return that exact text. The node then sends a notice before
    the reply (`proxy_notices.FINAL_NOTICE`), and after that notice, the caller must not use this function.
    """
    return wire[0] == ERROR and _NOT_SERVED.match(wire) is not None


def is_unknown(wire: bytes) -> bool:
    """Return whether `wire` is an UNKNOWN error, by which a node or the proxy reports an uncertain write."""
    return wire.startswith((UNKNOWN, _TIMED_OUT, LINK_LOST, b"-UNKNOWN this node "))


def lacks_items(wire: bytes) -> bool:
    """Return whether a stored reply to EXEC has the error UNKNOWN as the result of some command."""
    if wire[0] != ARRAY or b"\r\n-UNKNOWN " not in wire:
        return False
    return any(item.startswith(b"-UNKNOWN ") for item in items_of(wire))  # a value may have these bytes, too


def decode(wire: bytes) -> Any:
    """Return the value of one whole reply. For an error or for invalid RESP, return an exception object."""
    reader = hiredis.Reader()
    try:
        reader.feed(wire)
        return reader.gets()
    except hiredis.ProtocolError as error:
        return error


def text_of(error: bytes) -> str:
    """Return the beginning of an encoded error as text, for the log."""
    return error[1:200].decode(errors="replace").strip()


def no_leader(problems: str) -> bytes:
    """Return the error for a request that was not sent, because no node leads, with each node's state."""
    return errors.NotAvailable(f"CLUSTERDOWN the proxy finds no leader ({problems})").wire


def no_commit(leader: str, wait_s: float) -> bytes:
    """Return the error for a request that was not sent, because the leader cannot commit.

    The error names no cause, because the proxy cannot tell slow disks from a large value on a slow link.
    """
    return errors.NotAvailable(
        f"CLUSTERDOWN the leader is {leader}, but it has committed no write for {wait_s:.0f} s"
    ).wire


def unreachable_leader(leader: str, failure: str) -> bytes:
    """Return the error for a request that was not sent, because of `failure`: `cannot connect to …`."""
    return errors.NotAvailable(f"CLUSTERDOWN the leader is {leader}, but the proxy {failure}").wire


def refused_by_leader(refusal: bytes) -> bytes:
    """Return the error for a request that was not sent, because the leader keeps refusing the proxy."""
    return b"-CLUSTERDOWN the leader refuses the proxy: %b" % refusal[1:]


def as_unknown(error: bytes) -> bytes:
    """Return the error for a write that may have run, with the cause that a CLUSTERDOWN `error` gives."""
    return _TIMED_OUT + error[1:].replace(b"CLUSTERDOWN ", b"")


def as_loading(error: bytes) -> bytes:
    """Return a CLUSTERDOWN error with the code LOADING, at which libraries wait instead of giving up."""
    return error.replace(b"-CLUSTERDOWN ", b"-LOADING ", 1)


def info_in_outage(error: bytes) -> bytes:
    """Return the reply to a new connection's `PLAIN_INFO`, with the cause that a CLUSTERDOWN `error` gives.

    The reply tells a person why the proxy is silent. It must not be an error, because the connections of
    ioredis begin with INFO, too. At `loading:1`, ioredis keeps its requests, and asks again a second later.
    """
    cause = error.removeprefix(b"-CLUSTERDOWN ")
    text = b"redis_version:%b\r\nloading:1\r\nironkv_proxy_outage:%b" % (REDIS_VERSION.encode(), cause)
    return b"$%d\r\n%b\r\n" % (len(text), text)


def without_addresses(error: bytes, hosts: Iterable[str]) -> bytes:
    """Return an encoded error with `<hidden>` in place of each HOST:PORT and each name in `hosts`.

    For example, `n1:6379: cannot resolve n1: no answer` becomes `<hidden>: cannot resolve <hidden>: no
    answer`. The finished text is filtered because an error can quote many sources that name addresses: the
    DNS resolver, the certificate check, and the nodes' own errors.
    """
    names = [rb"(?<![\w.-])%b(?![\w.-])" % re.escape(host.encode()) for host in sorted(hosts)]
    return re.sub(b"|".join([rb"[^\s(]+:\d+\b", *names]), b"<hidden>", error)


def direct_only(command: Command) -> bytes:
    """Return the error for a command that needs a direct connection to a node, such as SYNC."""
    name = command.lower_name.encode()
    return b"-ERR '%b' is not available through the proxy: connect to a node\r\n" % name


def aborted(error: bytes) -> bytes:
    """Return the EXECABORT reply for a transaction that has not run because of `error`."""
    return b"-%b: %b" % (ABORTED.encode(), error[1:])


def invalidate_all(proto: int) -> bytes:
    """Return the message that makes a client drop all that it has cached."""
    if proto == 3:
        return encode(Push([b"invalidate", None]), proto)
    return encode(Push([b"message", INVALIDATE_CHANNEL, None]), proto)


# -- appearing as one standalone master

_INFO_FIELDS: Final = (
    (re.compile(rb"^redis_mode:cluster", re.M), b"redis_mode:standalone"),
    (re.compile(rb"^cluster_enabled:1", re.M), b"cluster_enabled:0"),
    (
        re.compile(rb"^role:.*?(?=^master_failover_state:)", re.M | re.S),
        b"role:master\r\nconnected_slaves:0\r\n",
    ),
)
"""(Lines of INFO that reveal the cluster, their replacement)."""


def as_standalone(command: Command, wire: bytes) -> bytes:
    """Rewrite the reply to HELLO, ROLE, INFO or CLUSTER, so that the proxy looks like a single Redis master.

    Many libraries look for a cluster or for replicas in these replies, and then connect directly to the nodes
    that they find. They would bypass the proxy, and lose their connections at the next failover.
    """
    if wire[0] == ERROR or wire == QUEUED:
        return wire
    match command.name:
        case "HELLO":
            wire = wire.replace(b"mode\r\n$7\r\ncluster\r\n", b"mode\r\n$10\r\nstandalone\r\n")
            return wire.replace(b"role\r\n$7\r\nreplica\r\n", b"role\r\n$6\r\nmaster\r\n")
        case "ROLE":
            items = items_of(wire)
            if len(items) == 3:  # master, offset, replicas
                offset = items[1]
            else:  # slave, host, port, state, offset
                offset = items[-1]
            return b"*3\r\n$6\r\nmaster\r\n%b*0\r\n" % offset
        case "INFO":
            text = wire[wire.index(b"\n") + 1 : -2]
            for field, value in _INFO_FIELDS:
                text = field.sub(value, text)
            return b"%b%d\r\n%b\r\n" % (wire[:1], len(text), text)
        case _:
            return b"-ERR This instance has cluster support disabled\r\n"
