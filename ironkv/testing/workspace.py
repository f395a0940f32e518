"""Workspace: the temporary directory, the environment and the process group of some nodes."""

import os
import shutil
import sysconfig
import tempfile
from collections.abc import Mapping
from pathlib import Path

from ironkv.admin.client.connection import PASSWORDS
from ironkv.admin.local.cluster import wait_for
from ironkv.admin.local.nodes import LOADING, Node, NodeFileSettings
from ironkv.testing import watchdog


class Workspace:
    """A new directory below `parent`. When this process exits, its nodes are killed and it is deleted."""

    def __init__(self, parent: Path | None, environment: Mapping[str, str] | None) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="ironkv-", dir=parent)).absolute()
        self.process_group = watchdog.guard(str(self.directory))
        self.environment = {**surroundings(), **(environment or {})}
        (self.directory / "config").mkdir()

    def configure(self, node_id: str, text: str) -> NodeFileSettings:
        """Write the TOML file of a node."""
        path = self.directory / "config" / f"{node_id}.toml"
        path.write_text(text, encoding="utf-8")
        return NodeFileSettings.read(path)

    def delete(self) -> None:
        shutil.rmtree(self.directory, ignore_errors=True)


def wait_until_loaded(node: Node) -> None:
    """Wait until a starting node has loaded its data. Raises RuntimeError with its log if it exits."""

    def is_loaded() -> bool:
        if node.process() is None:
            raise RuntimeError(f"{node.id} exited with status {node.last_status}:\n{node.log_tail()}")
        facts = node.facts()
        return facts is not None and facts.role != LOADING

    wait_for(is_loaded, f"{node.id} has started", pause=0.004)


def surroundings() -> dict[str, str]:
    """Return the environment for a temporary node: this package's code, and none of the user's settings."""
    theirs = ("IRONKV_", "NOTIFY_SOCKET", *PASSWORDS)
    kept = {name: value for name, value in os.environ.items() if not name.startswith(theirs)}
    root = Path(__file__).resolve().parents[2]
    if root == Path(sysconfig.get_path("purelib")).resolve():
        return kept  # in PYTHONPATH, all installed packages would come before the standard library
    return {**kept, "PYTHONPATH": os.pathsep.join(filter(None, (str(root), kept.get("PYTHONPATH"))))}
