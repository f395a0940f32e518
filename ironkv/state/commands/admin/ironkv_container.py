"""IRONKV: the container of the commands that Redis does not have. It must precede its subcommands."""

from __future__ import annotations

from ironkv.state.commands.containers import not_called
from ironkv.state.commands.table import Route, command

command("IRONKV", -2, Route.LOCAL, "+during_migration")(not_called)
