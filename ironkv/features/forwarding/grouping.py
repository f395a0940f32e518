"""Runs: which requests a follower forwards together, and what it reads from their encoded replies."""

from __future__ import annotations

from typing import Final

from ironkv.errors import CommandError
from ironkv.features.attachment import Attached
from ironkv.server.client import Client
from ironkv.state.commands.table import LOCAL, WRITE, Args, Command, find
from ironkv.state.tables.sessions import GROUP_MAX

CONFIG_SET = "CONFIG|SET"
REQUESTS_MAX: Final = GROUP_MAX
"""Maximum number of requests in a run. The leader would divide a longer one, and refuse its rest."""


def may_forward(client: Client) -> bool:
    """Return False for a client of the proxy or of another node, which repeats its requests itself.

    If this node repeated them, too, the counts of both would add up (`ironkv.repetition`).
    """
    return not client.origin_node and client.state(Attached) is None


def take_group(client: Client, command: Command, args: Args) -> list[tuple[Command, Args]]:
    """Return the current request of a client, and remove the following ones that may join it."""
    run = [(command, args)]
    count = min(client.queued - client.later, REQUESTS_MAX - 1)
    if count <= 0 or command.blocks or command.route is LOCAL or client.replies != "on":
        return run
    for following in client.turn(count):
        joining = _joining(client, following)
        if joining is None:
            client.put_back(following)
            break
        run.append((joining, following))
    return run


def _joining(client: Client, args: Args) -> Command | None:
    """Return the command of a request that passes the client's gates and may share a run, else None."""
    try:
        command = find(args)
    except CommandError:
        return None
    if command.route is LOCAL or command.blocks or command.has_password or command.name == "EXEC":
        return None
    if command.audited:  # its step must see it
        return None
    for gate in client.gates:
        try:
            verdict = gate.admit(client, command, args)
        except Exception:  # the loop asks the gate again after this run, and answers the request
            return None
        if not isinstance(verdict, Command):
            return None
        command = verdict
    return command


def writes(command: Command) -> bool:
    """Return whether a forwarded command may be logged."""
    return command.route is WRITE or command.name == CONFIG_SET


def without_refusals(data: bytes, refused: int) -> bytes | None:
    """Return the replies without the refusals at the end, or None if these are not there."""
    lines = data.rsplit(b"\r\n", refused + 1)
    refusals = lines[-1 - refused : -1]
    if len(refusals) != refused or not all(line.startswith(b"-") for line in refusals):
        return None
    head = lines[: -1 - refused]
    return head[0] + b"\r\n" if head else b""
