"""Module: the declaration of what one optional feature, such as JSON, adds to the core.

A module's `__init__.py` imports nothing but this file, and declares the module:

    MODULE = Module(
        __name__,
        value_types=["state.counter_type:CounterType"],
        commands=["commands.counters"],
    )

Each field, such as `commands`, is a *hook*: a place where the core can be extended. Most hooks are lists of
*references*. A reference is a string with the dotted name of a file in the module's folder, optionally
followed by a colon and a name in that file.

References are strings so that each layer of the core can import only the code for its own hooks. Real imports
would form cycles. For example, the core's registry of data types imports the declaration. If the declaration
imported all of the module's code, that would include HTTP routes, which in turn import the registry.
"""

from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import Any, NamedTuple


class Module(NamedTuple):
    """Declaration of a module. For the rules of each hook, see the class that the hook's docstring names."""

    package: str
    """`__name__` of the module's folder."""
    needs: Sequence[str] = ()
    """Names of the other modules that this one imports."""

    # -- the replicated state. Every node and every offline tool loads these hooks.

    value_types: Sequence[str] = ()
    """Subclasses of `ValueType`. Each brings its ACL category, its events and its forms in RDB."""
    tables: Sequence[str] = ()
    """Instances of `Table`, for state outside the keys."""
    commands: Sequence[str] = ()
    """Files that add commands to the command table. `commands/command_docs.json` must document each one."""
    write_guards: Sequence[str] = ()
    """Instances of `WriteGuard`, which refuse writes while an entry is applied."""
    recorders: Sequence[str] = ()
    """A subclass of `Recorder`, which adds writes of its own to each entry. Only one module may have one."""
    acl_categories: Sequence[str] = ()
    """Names of ACL categories, other than those of the value types."""
    redis_modules: Mapping[str, int] = frozendict()
    """Name and version in MODULE LIST, as major * 10000 + minor * 100 + patch. Libraries look there."""
    redis_libraries: Sequence[str] = ()
    """Files that `loadmodule` may name because the module replaces them, without `lib` and `.so`."""
    interruptible: Mapping[str, bool] = frozendict(commands=True)
    """Whether a read may be aborted anywhere in a file or folder of the module (`ironkv.interruption`)."""

    # -- a node

    parts: Sequence[str] = ()
    """A subclass of `ModulePart`, which builds the module's features and places their gates."""
    info_sections: Sequence[str] = ()
    """Titles of the module's own sections of INFO, which its features fill with `reports`."""
    long_info_sections: Sequence[str] = ()
    """Titles of further sections, which INFO returns only if they are named, and not for `everything`."""
    metrics: Sequence[str] = ()
    """Functions (stats) -> Prometheus metrics. `ModulePart.stats` supplies the figures."""
    console_routes: Sequence[str] = ()
    """Tuples of `DataRoute`, for the console's API."""

    # -- the proxy

    proxy_options: Sequence[str] = ()
    """Files with `add_arguments(parser)`, and `frontend(options)`, which returns a `MakeFrontend` or None."""
    proxy_shards: Sequence[str] = ()
    """A subclass of `KnownShards`, which follows the slot map. Only one module may have one."""
    proxy_routes: Sequence[str] = ()
    """A subclass of `Route`, for the clients of a cluster with a slot map. It comes with `proxy_shards`."""

    # -- the tools

    checks: Sequence[str] = ()
    """Instances of `HealthChecks`, for the doctor, `ironkv status`, the console and /health."""
    subcommands: Sequence[str] = ()
    """Tuples of `Subcommand`, for the program `ironkv`."""
    listings: Sequence[str] = ()
    """Instances of `StateListing`, for `ironkv dump`."""
    backup_openers: Sequence[str] = ()
    """Functions of the type `BackupOpener`, through which the offline tools read a backup or an archive."""
    recovery_steps: Sequence[str] = ()
    """Objects with the functions of `RecoveryStep`, for `ironkv recover`."""

    @property
    def name(self) -> str:
        """Name of the module's folder."""
        return self.package.rpartition(".")[2]

    def load(self, reference: str) -> Any:
        """Import the file of a reference, and return the name behind the colon, or else the file."""
        file, _, name = reference.partition(":")
        found = import_module(f"{self.package}.{file}")
        return getattr(found, name) if name else found
