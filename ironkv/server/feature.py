"""Feature: the base of everything in `ironkv.features`, and the ways in which it extends the server.

a LOCAL command     a method with `@serves`; `state.commands.local` declares it
fields of INFO      a method with `@reports`
a state or a gate   `Client.enter`, or `Clients.close_gate` for all clients (`server.states`)
a command's step    `route`
whole chunks        `server.loop.filters`, to count or show each request once
settings            `server.live_settings.apply_and_watch`
periodic work       `group.cron.every`
events              `group.events`, and those of `server.clients`
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from ironkv.server.server import Server
from ironkv.server.states import Step
from ironkv.state.commands.table import Command, every

F = TypeVar("F", bound=Callable[..., object])


def serves(*names: str) -> Callable[[F], F]:
    """Make a method (client, args) -> reply the handler of these LOCAL commands (`Command.name`)."""

    def mark(method: F) -> F:
        method.__dict__["serves"] = names
        return method

    return mark


def reports(section: str) -> Callable[[F], F]:
    """Make a method () -> `Fields` a source of this section of INFO."""

    def mark(method: F) -> F:
        method.__dict__["reports"] = section
        return method

    return mark


class Feature:
    """Part of a node that is given the server and its group. It registers its marked methods."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.group = server.group
        self.keyspace = server.group.keyspace
        self.settings = server.settings
        for name, member in vars(type(self)).items():
            for command in getattr(member, "serves", ()):
                assert command in server.loop.handlers, f"{command} is not in the table"
                server.loop.handlers[command] = getattr(self, name)
            if section := getattr(member, "reports", None):
                server.info.setdefault(section, []).append(getattr(self, name))

    def route(self, step: Step, concerns: Callable[[Command], bool]) -> None:
        """Make `step` the step of all commands for which `concerns` is true."""
        self.server.loop.steps.update({command.name: step for command in every() if concerns(command)})
