"""ECHO, and the version of Redis that clients see. `features.admin` has the other connection commands."""

from __future__ import annotations

from typing import Final

from ironkv.resp.replies import Reply
from ironkv.state.commands.table import Args, Route, command

REDIS_VERSION: Final = "8.4.0"
"""Version that HELLO and INFO report: the highest one whose common commands are all there.

Libraries use newer commands by it: from 8.4 on, StackExchange.Redis has its locks in SET with IFEQ. 8.6 needs
XADD with IDMP. `tests/state/commands/test_reported_version.py` holds what each version needs.
"""


@command("ECHO", 2, Route.LOCAL, "loading stale fast @connection +any_node +harmless")
def echo(client: object, args: Args) -> Reply:
    """ECHO message."""
    return args[1]
