"""Feature: the base of everything in `ironkv.features`, and the ways in which it extends the server.

Any number of features may use these:
    fields of INFO      a method with `@reports`
    a state or a gate   `Client.enter`, or `Clients.close_gate` for all clients (`server.states`)
    around an executor  `wrap`, at the feature's position in `node.features.WRAPPERS`
    whole chunks        `server.loop.filters`, to count or show each request once
    a client's reply    `Client.observe_next_reply`
    settings            `server.live_settings.apply_and_watch`
    periodic work       `group.cron.every`
    changes of state    `keyspace.observers.add` (`state.keyspace.observers`)
    events              `group.events`, `Server.blocked`, and those of `server.clients`

Each of these has one owner, and refuses a second one with SecondOwner:
    a LOCAL command     a method with `@serves`; `state.commands.local` declares the command
    an executor         `route`
    an extension point  `ExtensionPoint.provide`. The server has these, and features may declare their own:
        Writes.to_leader   takes a request for the leader on another node; forwarding provides it
        Writes.on_draft    makes the item for a request that runs on a draft; scripts provide it
        Admission.memory   measures and frees memory; the feature `memory` provides it
        Reads.check_index_access   applies ACL rules to a search index; the authorizer provides it
        Reads.may_query, open_cursor, is_cursor_elsewhere   for the commands that query an index

A feature never assigns an attribute of the server, of the Raft group, of another feature or of their
components. The owner could not rely on that attribute, and a second feature would silently undo the first
one's assignment.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from ironkv.server.executor_table import Wrapper
from ironkv.server.server import Server
from ironkv.server.states import Executor
from ironkv.state.commands.table import Command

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
    """Component of a node that gets the server and the Raft group. It registers its marked methods."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.group = server.group
        self.keyspace = server.group.keyspace
        self.settings = server.settings
        for name, member in vars(type(self)).items():
            for command in getattr(member, "serves", ()):
                server.loop.serve(command, getattr(self, name))
            if section := getattr(member, "reports", None):
                server.info.setdefault(section, []).append(getattr(self, name))

    def route(self, executor: Executor, concerns: Callable[[Command], bool]) -> None:
        """Make `executor` run all commands for which `concerns` is true. Raises SecondOwner."""
        for command in filter(concerns, self.server.loop.commands):
            self.server.loop.executor_table.route(command.name, executor)

    def wrap(self, wrapper: Wrapper, concerns: Callable[[Command], bool]) -> None:
        """Put `wrapper` around the executor of all commands for which `concerns` is true.

        The class of this feature needs a position in `node.features.WRAPPERS`. The wrapper sees each request
        that a client sends alone or in a pipeline, but not the commands of a transaction or of a script.
        """
        for command in filter(concerns, self.server.loop.commands):
            self.server.loop.executor_table.wrap(command.name, type(self), wrapper)
