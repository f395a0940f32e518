"""The advice that error messages give to the operator of a node that cannot start.

A stopped node cannot know whether any other node still has the data, so the advice never deletes anything. It
suggests starting with an empty directory only if another node is the leader, because a leader has every
acknowledged write. The advice does not say "if all other nodes are healthy". That condition also holds if
there are no other nodes, and the operator would then give up the only copy of the data.
"""

import json
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from ironkv.errors import FatalError

FULL_DISK_GUIDE: Final = "docs/repair.md#a-full-disk"
GUIDE: Final = "docs/repair.md#a-node-whose-disk-is-lost-or-damaged"
UPGRADE_GUIDE: Final = "docs/repair.md#a-write-fails-during-an-upgrade"
KEEP_DIRECTORY: Final = f"Nothing was changed. Keep the data directory, and see {GUIDE}"
"""Advice that is safe for any node. Use it where the path of the data directory is not known."""


@contextmanager
def naming_file(path: Path | str) -> Iterator[None]:
    """Put `path` in front of the message of a FatalError from a decoder, which sees only bytes."""
    try:
        yield
    except FatalError as fault:
        fault.args = (f"{path}: {fault}",)
        raise


def is_single_server(directory: Path) -> bool:
    """Return whether a data directory is known to be that of a server without a cluster."""
    try:
        return not json.loads((directory / "identity").read_bytes())["members"]
    except OSError, ValueError, KeyError, TypeError:
        return False


def after_damage(directory: Path, *, can_salvage: bool = True) -> str:
    """Return the sentences that tell an operator what to do about a corrupt data directory.

    With `can_salvage`, they also suggest `ironkv recover`, which saves the data that is still readable.
    """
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
    """Return instructions for skipping a log entry that crashes or blocks the node.

    The text completes a sentence such as "If the entry never finishes, ", and ends with the `ironkv skip`
    command, so that the caller can append options.
    """
    command = f"ironkv skip {shlex.quote(str(directory.absolute()))}"
    if is_single_server(directory):
        steps = "stop the server, copy its data directory"
    else:
        steps = "and it affects every node, stop all of them, copy their data directories"
    return f"{steps}, and skip the entry, which loses its writes (docs/repair.md): {command}"
