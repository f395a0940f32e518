"""Advice for the operator of a node that cannot start.

A stopped node cannot know whether any other still has the data. So no advice deletes anything, and an empty
start depends on what the operator can check: that another node leads. A leader has every acknowledged write.
"All other nodes are healthy" would not do, because it is also true of a cluster's only member.
"""

from __future__ import annotations

import json
import shlex
from pathlib import Path
from typing import Final

FULL_DISK_GUIDE: Final = "docs/guides/repair.md#a-full-disk"
GUIDE: Final = "docs/guides/repair.md#a-node-whose-disk-is-lost-or-damaged"
KEEP_DIRECTORY: Final = f"Nothing was changed. Keep the data directory, and see {GUIDE}"
"""Advice that is right for every node, for code that does not know the directory."""


def is_single_server(directory: Path) -> bool:
    """Return whether a data directory is known to be that of a server without a cluster."""
    try:
        return not json.loads((directory / "identity").read_bytes())["members"]
    except (OSError, ValueError, KeyError, TypeError):
        return False


def after_damage(directory: Path, *, can_salvage: bool = True) -> str:
    """Return what to do with a damaged directory. `can_salvage`: `ironkv recover` can read a part of it."""
    last_resort = "restore a backup into a new directory"
    if can_salvage:
        old = shlex.quote(str(directory.absolute()))
        last_resort += (
            f", or save what is left with `ironkv recover {old} --accept-loss --into {old}-new "
            "--cluster NEW_NAME`"
        )
    if is_single_server(directory):
        return f"Nothing was changed. Keep the data directory, which is the only copy, and {last_resort}"
    return (
        "Nothing was changed. Do not delete the data, which may be the only copy. If `ironkv status` shows "
        "that another node leads, move this node's data directory away and start the node empty: it "
        f"fetches everything from the leader. If no intact node is left, {last_resort}. Otherwise see "
        f"{GUIDE}"
    )


def how_to_skip(directory: Path) -> str:
    """Return the advice about an entry that does not let a node continue. It ends with the command."""
    command = f"ironkv skip {shlex.quote(str(directory.absolute()))}"
    if is_single_server(directory):
        steps = "stop the server, copy its data directory"
    else:
        steps = "and it affects every node, stop all of them, copy their data directories"
    return f"{steps}, and skip the entry, which loses its writes (docs/guides/repair.md): {command}"
