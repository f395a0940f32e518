"""Executor table: says which function runs each command, and lets features replace or wrap that function.

An *executor* is the function that runs a request, after checks such as ACL permissions. Each command has one,
and at most one feature may replace it. A *wrapper* gets the requests of a command before the executor does.
The wrapper may call the executor, do something before or after that call, or send the request elsewhere.

Several features may wrap the same command, and then their order matters. For example, on a follower, the
forwarding wrapper sends CONFIG SET to the leader without calling the executor. If the audit log's wrapper
were inside the forwarding wrapper, the audit log would miss the command. So `node.features.WRAPPERS` declares
the order, which does not depend on which feature is built first.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from ironkv.server.client import Client
from ironkv.server.extension_point import SecondOwner
from ironkv.server.states import Executor
from ironkv.state.commands.table import Args, Command

type Wrapper = Callable[[Executor, Client, Command, Args], bool]
"""Like an `Executor`, but with the wrapped executor as an extra first argument."""


class ExecutorTable:
    """Executors of all commands, by `Command.name`."""

    def __init__(self, defaults: Mapping[str, Executor], wrapper_order: Sequence[type]) -> None:
        """Create the table. `wrapper_order` lists the features that may add wrappers, outermost first."""
        self.executors = dict(defaults)
        """Executor of each command, including all wrappers. The request loop calls these."""
        self._defaults = defaults
        self._wrapper_order = wrapper_order
        self._routed: dict[str, Executor] = {}
        self._wrappers: dict[str, dict[type, Wrapper]] = {}
        self._wrapped: set[str] = set()

    def route(self, name: str, executor: Executor) -> None:
        """Replace the default executor of the command `name`. The command's wrappers stay in place.

        Raises SecondOwner if the executor of this command was already replaced.
        """
        if name in self._routed:
            raise SecondOwner(f"the executor of {name}")
        self._routed[name] = executor
        self._compose(name)

    def wrap(self, name: str, feature: type, wrapper: Wrapper) -> None:
        """Add a feature's wrapper to the command `name`. `feature` is the class of that feature.

        Raises SecondOwner if the feature already wraps the command, and ValueError if the feature is missing
        from the declared order of wrappers.
        """
        self._add_wrapper(name, feature, wrapper)
        self._wrapped.add(name)

    def wrap_queued(self, feature: type, wrapper: Wrapper) -> None:
        """Add a wrapper to EXEC, for a feature that must also see its wrapped commands inside a transaction.

        Unlike `wrap`, this does not mark EXEC as wrapped (`is_wrapped`). A follower can forward a whole
        transaction to the leader in one message, without calling any wrapper. It only does so if none of the
        commands is marked (`RequestLoop.preview`), so a mark on EXEC would disable this fast path for every
        transaction.

        A transaction without marked commands can therefore bypass `wrapper`. So `wrapper` must do nothing
        unless the transaction contains a command that the feature wraps with `wrap`.
        """
        self._add_wrapper("EXEC", feature, wrapper)

    def _add_wrapper(self, name: str, feature: type, wrapper: Wrapper) -> None:
        if feature not in self._wrapper_order:
            raise ValueError(f"{feature.__name__} wraps an executor, so it needs a position in WRAPPERS")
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
