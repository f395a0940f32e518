"""ECHO, the only connection command that needs no connection. `features.management` has the others."""

from ironkv.resp.replies import Reply
from ironkv.state.commands.table import Args, Route, command


@command("ECHO", 2, Route.LOCAL, "loading stale fast @connection +any_node +harmless")
def echo(client: object, args: Args) -> Reply:
    """ECHO message."""
    return args[1]
