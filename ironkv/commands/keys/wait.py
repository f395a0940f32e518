"""WAIT and WAITAOF: the number of nodes that have a connection's writes on disk."""

from __future__ import annotations

from ironkv.commands.arguments import integer
from ironkv.commands.session import Session
from ironkv.commands.table import Args, Route, command
from ironkv.errors import CommandError
from ironkv.resp.replies import Reply


@command("WAIT", 3, Route.LOCAL, "blocking @connection +after_pending +needs_leader")
def wait(session: Session, args: Args) -> Reply:
    """Return the number of followers that have this connection's writes on disk: WAIT numreplicas timeout.

    The reply to a write already means that a majority has it. WAIT reports on the other nodes.
    """
    replicas, timeout_ms = integer(args[1]), _timeout_ms(args[2])
    if session.in_exec:
        replicas = 0  # a transaction cannot wait: reply with the present number
    return session.node.wait_replicas(session.last_write_index, replicas, timeout_ms)


def _timeout_ms(text: bytes) -> int:
    try:
        timeout_ms = integer(text)
    except CommandError:
        raise CommandError("ERR timeout is not an integer or out of range") from None
    if timeout_ms < 0:
        raise CommandError("ERR timeout is negative")
    return timeout_ms


@command("WAITAOF", 4, Route.LOCAL, "blocking @connection +after_pending +needs_leader")
def waitaof(session: Session, args: Args) -> Reply:
    """Wait until nodes have this connection's writes on disk: WAITAOF numlocal numreplicas timeout.

    The reply is [1 if this node has them, number of followers that have them]. A leader's own disk may be the
    last to store what a majority already has.
    """
    local = integer(args[1])
    if not 0 <= local <= 1:
        raise CommandError("ERR value is out of range, must be between 0 and 1")
    replicas = integer(args[2])
    if replicas < 0:
        raise CommandError("ERR value is out of range, must be positive")
    timeout_ms = _timeout_ms(args[3])
    if session.in_exec:
        local = replicas = 0
    return session.node.wait_durable(session.last_write_index, local, replicas, timeout_ms)
