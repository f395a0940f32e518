"""Step table: the step of each command, and the wrappers around it.

A *step* runs a request that has passed the gates. Each command has one, which a single feature may replace.
A *wrapper* sees the requests of some commands before their step does. It may call the step, do something
around that call, or take the request elsewhere.

Several features may wrap one command, and then their order matters. On a follower, the wrapper of forwarding
sends CONFIG SET to the leader without calling the step. If the audit log were inside that wrapper, it would
miss the command. So the order is declared in `node.features.WRAPPERS`, and does not depend on which feature
is built first.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TypeAlias

from ironkv.server.client import Client
from ironkv.server.extension_point import SecondOwner
from ironkv.server.states import Executor
from ironkv.state.commands.table import Args, Command

Wrapper: TypeAlias = Callable[[Executor, Client, Command, Args], bool]
"""An `Executor` that first gets the step which it wraps."""


class ExecutorTable:
    """Steps of all commands. Commands are named by `Command.name`."""

    def __init__(self, defaults: Mapping[str, Executor], wrapper_order: Sequence[type]) -> None:
        """Create the table. `wrapper_order` lists the features that may wrap steps, outermost first."""
        self.executors = dict(defaults)
        """Step of each command with all its wrappers. The request loop calls these."""
        self._defaults = defaults
        self._wrapper_order = wrapper_order
        self._routed: dict[str, Executor] = {}
        self._wrappers: dict[str, dict[type, Wrapper]] = {}
        self._wrapped: set[str] = set()

    def route(self, name: str, executor: Executor) -> None:
        """Replace the default step of a command. Its wrappers stay. Raises SecondOwner."""
        if name in self._routed:
            raise SecondOwner(f"the step of {name}")
        self._routed[name] = executor
        self._compose(name)

    def wrap(self, name: str, feature: type, wrapper: Wrapper) -> None:
        """Add a feature's wrapper to a command. Raises SecondOwner, or ValueError if it has no position."""
        self._add_wrapper(name, feature, wrapper)
        self._wrapped.add(name)

    def wrap_queued(self, feature: type, wrapper: Wrapper) -> None:
        """Add a wrapper to EXEC that only acts if the transaction has a command which the feature wraps.

        EXEC does not count as wrapped for this, because each of these commands does. So a follower can still
        forward all other transactions together (`RequestLoop.preview`).
        """
        self._add_wrapper("EXEC", feature, wrapper)

    def _add_wrapper(self, name: str, feature: type, wrapper: Wrapper) -> None:
        if feature not in self._wrapper_order:
            raise ValueError(f"{feature.__name__} wraps a step, so it needs a position in WRAPPERS")
        wrappers = self._wrappers.setdefault(name, {})
        if feature in wrappers:
            raise SecondOwner(f"the position of {feature.__name__} around {name}")
        wrappers[feature] = wrapper
        self._compose(name)

    def is_wrapped(self, name: str) -> bool:
        return name in self._wrapped

    def _compose(self, name: str) -> None:
        executor = self._routed.get(name, self._defaults[name])
        wrappers = self._wrappers.get(name, {})
        for feature in reversed(self._wrapper_order):
            if feature in wrappers:
                executor = partial(wrappers[feature], executor)
        self.executors[name] = executor
