"""Registry: loads the declarations of the optional modules, and the code that they provide for each hook.

A *hook* is a field of `Module`, such as `commands` or `tables`. `ironkv.modules.NAMES` lists the modules.
"""

from collections.abc import Callable, Sequence
from importlib import import_module
from pkgutil import iter_modules
from typing import Any, Final

from ironkv import modules
from ironkv.errors import FatalError
from ironkv.hooks.module import Module


def _described(name: str) -> Module:
    module: Module = import_module(f"{modules.__name__}.{name}").MODULE
    return module


def in_order(names: Sequence[str]) -> list[Module]:
    """Return the modules with these names. Raises ValueError unless each follows those that it needs."""
    found = [*map(_described, names)]
    for position, module in enumerate(found):
        for needed in module.needs:
            if needed not in names[:position]:
                raise ValueError(f"the module {module.name} needs {needed}: list that one in front of it")
    return found


MODULES: Final = in_order(modules.NAMES)


def provided(hook: Callable[[Module], Sequence[str]]) -> list[Any]:
    """Import and return everything that the modules provide for one hook, in the order of the modules.

    `hook` selects a field of a module's declaration. For example, `provided(lambda module: module.tables)`
    returns one list with the `Table` objects of all modules.
    """
    return [module.load(reference) for module in MODULES for reference in hook(module)]


def omitted() -> list[Module]:
    """Return the modules that have a folder, but are not in the list. A release has none."""
    folders = [each.name for each in iter_modules(modules.__path__) if each.ispkg]
    return [_described(name) for name in folders if name not in modules.NAMES]


class UnknownData(FatalError):
    """The log or a snapshot holds something that this build cannot apply, so the node must not go on."""

    def __init__(self, finding: str) -> None:
        remedy = "upgrade this node"
        if names := ", ".join(module.name for module in omitted()):
            remedy = f"run a build that includes the missing modules ({names}), or {remedy}"
        super().__init__(f"{finding}: {remedy}")
