"""Restores of real clusters from an archive."""

import shutil
from pathlib import Path
from typing import Any

from ironkv.testing import Server
from tests.modules.archive.helpers import at_owner, ironkv, restore
from tests.support.shard_directories import state_of as state_in


def once(url: str, node: Server, *words: object) -> None:
    ran = ironkv("archive", url, "-p", node.port, "--once", *words)
    assert ran.status == 0, ran.err


def write(url: str, node: Server, value: str) -> None:
    at_owner(node.access, "SET", "a", value)
    once(url, node)


def replace_data(node: Server, source: object, *words: object) -> None:
    node.kill()
    shutil.rmtree(node.data_dir)
    same = "--cluster", "ironkv-throwaway", "--same-name", "--into", f"node1={node.data_dir}"
    assert ironkv("restore", source, *same, *words).status == 0
    node.start()


def restored(url: str, into: Path, *words: object) -> Any:
    assert restore(url, into, *words).json
    value = state_in(into).database(0).find(b"a")
    shutil.rmtree(into)
    return value


def histories_of(url: str) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = ironkv("archive", "list", url, "--json").json["histories"]
    return found
