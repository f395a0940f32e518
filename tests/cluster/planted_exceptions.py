"""Exceptions that a test plants in real nodes and proxies, as a bug would raise them."""

from pathlib import Path
from typing import Final

from ironkv.testing import Node

SITECUSTOMIZE: Final = """
import os, pathlib, pkgutil

def plant(owner, name):
    function = getattr(owner, name)

    def planted(*arguments, **options):
        folder = pathlib.Path(__file__).parent
        once = folder / f"{name}-{os.getpid()}"
        if once.exists() or (folder / name).exists():
            once.unlink(missing_ok=True)
            raise ERROR("planted")
        return function(*arguments, **options)

    planted.__qualname__ = function.__qualname__
    setattr(owner, name, planted)

for method in METHODS:
    owner, _, name = method.rpartition(".")
    plant(pkgutil.resolve_name(owner), name)
"""


def pid_of(node: Node) -> int:
    process = node.process()
    assert process is not None
    return process.pid


class PlantedExceptions:
    """Methods that raise an exception on demand, in all processes that have `environment`."""

    def __init__(self, directory: Path, *methods: str, error: type[Exception] = ZeroDivisionError) -> None:
        """Each of `methods` is a full name, such as `ironkv.server.budget.Budget._renew`."""
        self._folder = directory / "planted"
        self._folder.mkdir()
        source = f"METHODS = {methods!r}\nERROR = {error.__name__}{SITECUSTOMIZE}"
        (self._folder / "sitecustomize.py").write_text(source)
        self.environment = {"PYTHONPATH": str(self._folder)}

    def raise_once(self, name: str, pid: int) -> None:
        """Let the next call of the method `name` fail in one process."""
        (self._folder / f"{name}-{pid}").touch()

    def raise_always(self, name: str) -> None:
        """Let every call of the method `name` fail, in every process."""
        (self._folder / name).touch()

    def stop_raising(self, name: str) -> None:
        """Undo `raise_always`."""
        (self._folder / name).unlink()
