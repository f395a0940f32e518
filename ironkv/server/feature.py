"""Feature: the base class of server components such as transactions or pub/sub, and how they plug in.

A request first passes the client's *gates*, which are checks such as ACL permissions. It is then run by its
command's *executor*, a function that features can replace or wrap. Any number of features may do these:

    add fields to INFO                 a method with `@reports`
    add a state or a gate              `Client.enter`, or `Clients.close_gate` for all clients
    wrap an executor                   `Feature.wrap`
    see each request once, on arrival  `server.loop.filters`
    see a client's next reply          `Client.observe_next_reply`
    follow CONFIG SET                  `server.live_settings.apply_and_watch`
    run periodically                   `group.cron.every`
    follow changes of keys             `keyspace.observers.add`
    subscribe to events                `group.events`, `Server.blocked`, and the events of `server.clients`

Only one feature may do each of these. A second one gets the exception SecondOwner:

    handle a command that needs no log, such as CLIENT ID   a method with `@serves`
    replace a command's executor                            `Feature.route`
    fill an extension point                                 `ExtensionPoint.provide`

Features may declare extension points of their own. Those of the server include:

    Writes.to_leader           sends a follower's request to the leader; filled by forwarding
    Writes.on_draft            prepares a request that the leader runs before logging it; filled by scripts
    Admission.memory           measures and frees memory; filled by the feature `memory`
    Reads.check_index_access   applies ACL rules to a search index; filled by the authorizer
    Reads.may_query, open_cursor, is_cursor_elsewhere   serve the commands that query a search index

A feature never assigns an attribute of another component. The component could no longer rely on its own
attribute, and a second feature would silently undo the first one's assignment.
"""

from collections.abc import Callable

from ironkv.server.executor_table import Wrapper
from ironkv.server.server import Server
from ironkv.server.states import Executor
from ironkv.state.commands.table import Command


def serves[F: Callable[..., object]](*names: str) -> Callable[[F], F]:
    """Make a method (client, args) -> reply the handler of these LOCAL commands (`Command.name`)."""

    def mark(method: F) -> F:
        method.__dict__["serves"] = names
        return method

    return mark


def reports[F: Callable[..., object]](section: str) -> Callable[[F], F]:
    """Make a method () -> `Fields` a source of this section of INFO."""

    def mark(method: F) -> F:
        method.__dict__["reports"] = section
        return method

    return mark


class Feature:
    """Base class of features. Its constructor registers the methods marked with `@serves` or `@reports`."""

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
        """Put `wrapper` around the executor of all commands for which `concerns` returns true.

        The class of this feature must be listed in `node.features.WRAPPERS`, which orders the wrappers of
        different features. The wrapper sees each request that a client sends alone or in a pipeline, but not
        the commands inside a transaction or a script.
        """
        for command in filter(concerns, self.server.loop.commands):
            self.server.loop.executor_table.wrap(command.name, type(self), wrapper)
