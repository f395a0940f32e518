"""Grouping: which requests a follower forwards together, as one request group.

A client has only one group in flight. Without groups, a pipeline would therefore cost one round trip to the
leader and one entry for each request.
"""

from __future__ import annotations

from typing import Final

from ironkv.server.client import Client, ReplyMode
from ironkv.server.loop import RequestLoop
from ironkv.state.commands.table import LOCAL, WRITE, Args, Command
from ironkv.state.tables.sessions import GROUP_MAX

CONFIG_SET: Final = "CONFIG|SET"
REQUESTS_MAX: Final = GROUP_MAX
"""Maximum number of requests in a group. The leader would divide a longer one, and refuse the rest."""


def take_group(loop: RequestLoop, client: Client, command: Command, args: Args) -> list[tuple[Command, Args]]:
    """Return the current request and those that join it. The latter are removed from the client's queue."""
    first = (command, args)
    # The replies of a group arrive as one string of bytes, so CLIENT REPLY could not drop single ones.
    if command.blocks or command.route is LOCAL or client.reply_mode is not ReplyMode.ON:
        return [first]
    return [first, *loop.take_following(client, REQUESTS_MAX - 1, _may_join)]


def _may_join(command: Command) -> bool:
    """Return whether requests of a command can go to the leader as they are, behind other requests."""
    if command.route is LOCAL:  # this node answers it
        return False
    if command.has_password:  # the password must be hashed before it leaves this node
        return False
    return not (command.blocks or command.name == "EXEC")  # each of these is a group of its own


def writes(command: Command) -> bool:
    """Return whether a forwarded command may be logged."""
    return command.route is WRITE or command.name == CONFIG_SET


def without_refusals(data: bytes, refused: int) -> bytes | None:
    """Return encoded replies without the last `refused` ones, or None if these are not all errors."""
    lines = data.rsplit(b"\r\n", refused + 1)  # [all earlier replies,] each refusal, and b"" behind the last
    refusals = lines[-1 - refused : -1]
    if len(refusals) != refused or not all(line.startswith(b"-") for line in refusals):
        return None
    earlier = lines[: -1 - refused]
    return earlier[0] + b"\r\n" if earlier else b""
