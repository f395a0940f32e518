"""Refuses RAFT FOUND if the archive holds a cluster, because the nodes have then lost their data."""

import asyncio
import subprocess
import sys
from collections.abc import Callable
from typing import Final

from ironkv.errors import CommandError
from ironkv.modules.archive.node.uploader_supervisor import child_environment

MODULE: Final = "ironkv.modules.archive.store.presence"
TIMEOUT_S: Final = 45.0


def check_archive(url: str, done: Callable[[CommandError | None], None]) -> None:
    """Look into the archive, and call `done` with the error for the command, or with None."""
    asked = asyncio.get_running_loop().run_in_executor(None, _objection, url)
    asked.add_done_callback(lambda _: done(asked.result()))


def _objection(url: str) -> CommandError | None:
    command = [sys.executable, "-P", "-m", MODULE, url]
    try:
        ended = subprocess.run(
            command, env=child_environment(), capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )
    except OSError, subprocess.TimeoutExpired:
        reason = f"the archive {url} may hold this cluster's data, but could not be checked"
    else:
        if not ended.returncode:
            return None
        reason = " ".join((ended.stdout or ended.stderr[-300:]).split())
    return CommandError(f"ERR {reason}. To begin with an empty cluster all the same, force the founding")
