"""Extension point: a slot in a component that at most one feature fills with a function or an object.

A component normally gets its collaborators as constructor arguments. That is impossible if the collaborator
is built later or is optional. For example, the executor of writes is built before the feature that forwards
writes to the leader, and forwarding may be turned off. So the executor declares an extension point, and the
feature fills it.

Unlike a plain attribute, an extension point raises an error if a second feature tries to fill it. If any
number of features may take part, use an `Event` of `ironkv.replication` instead.
"""

_REQUIRED = sentinel("_REQUIRED")


class SecondOwner(RuntimeError):
    """Raised at startup if two features claim the same extension point or command. This is always a bug."""

    def __init__(self, what: str) -> None:
        super().__init__(f"{what} already has an owner")


class ExtensionPoint[T]:
    """Function or object that at most one feature provides."""

    __slots__ = ("_name", "current", "is_provided")

    current: T
    """What the owner has provided, or else the default. It is an attribute so that its use costs no call."""

    def __init__(self, name: str, default: T | _REQUIRED = _REQUIRED) -> None:
        """Declare the point. Without a default, it must be provided before the node serves."""
        self._name = name
        self.is_provided = False
        if default is not _REQUIRED:
            self.current = default

    def provide(self, implementation: T) -> None:
        """Set the implementation. Raises SecondOwner if one was already provided."""
        if self.is_provided:
            raise SecondOwner(self._name)
        self.is_provided = True
        self.current = implementation
