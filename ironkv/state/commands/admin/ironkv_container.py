"""Declares IRONKV, the parent of many commands that Redis does not have, such as IRONKV FOLLOW.

This file must be imported before any file that declares a subcommand.
"""

from ironkv.state.commands.containers import not_called
from ironkv.state.commands.table import Route, command

command("IRONKV", -2, Route.LOCAL, "+during_migration")(not_called)
