"""Extension point: a place where one feature supplies something that another component calls.

A component normally gets its collaborators when it is built. That is impossible if the collaborator is built
later or is optional: `Writes` exists before forwarding, and forwarding may be turned off. In that case the
component declares an extension point. If features assigned a plain attribute instead, a second one would
silently replace the first. Where any number of features may take part, use a `replication.events.Event`.
"""

from __future__ import annotations

from enum import Enum
from typing import Generic, TypeVar

T = TypeVar("T")


class SecondOwner(RuntimeError):
    """Two features claim something that only one can have. This is a bug, and shows when a node is built."""

    def __init__(self, what: str) -> None:
        super().__init__(f"{what} already has an owner")


class _NoDefault(Enum):
    REQUIRED = "required"


class ExtensionPoint(Generic[T]):
    """Function or object that at most one feature provides."""

    __slots__ = ("_name", "current", "is_provided")

    current: T
    """What the owner has provided, or else the default. It is an attribute so that its use costs no call."""

    def __init__(self, name: str, default: T | _NoDefault = _NoDefault.REQUIRED) -> None:
        """Declare the point. Without a default, it must be provided before the node serves."""
        self._name = name
        self.is_provided = False
        if not isinstance(default, _NoDefault):
            self.current = default

    def provide(self, implementation: T) -> None:
        """Become the owner. Raises SecondOwner."""
        if self.is_provided:
            raise SecondOwner(self._name)
        self.is_provided = True
        self.current = implementation
