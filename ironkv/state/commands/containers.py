"""Containers: commands such as CLIENT that consist of subcommands, and the replies of their HELP."""

from ironkv.errors import CommandError
from ironkv.resp.quoting import c_text
from ironkv.resp.replies import Reply, Status
from ironkv.state.commands.table import Args, Route, command


def container(
    name: str,
    text: str,
    *,
    flags: str = "loading stale",
    route: Route = Route.LOCAL,
    traits: str = "",
    secrets_from: int = 0,
) -> None:
    """Add a container with these `traits`, and its HELP with these `flags`. Other subcommands must follow."""
    lines = help_of(name, text)
    command(name, -2, route, traits, secrets_from=secrets_from)(not_called)
    command(f"{name}|HELP", 2, route, f"{flags} +harmless +describes_node")(lambda *_: lines)


def not_called(*_: object) -> Reply:
    raise AssertionError("the table calls the handler of a subcommand")


def wrong_subcommand(args: Args) -> CommandError:
    """Return Redis's error for a subcommand with wrong arguments."""
    return CommandError(
        f"ERR unknown subcommand or wrong number of arguments for '{c_text(args[1])[:128]}'. "
        f"Try {args[0].decode().upper()} HELP."
    )


def help_of(name: str, text: str) -> list[Status]:
    """Return a HELP reply: Redis's first line, the lines of `text`, and the entry of HELP itself."""
    lines = [
        f"{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        *text.strip("\n").splitlines(),
        "HELP",
        "    Print this help.",
    ]
    return [Status(line.encode()) for line in lines]
