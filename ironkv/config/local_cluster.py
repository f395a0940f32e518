"""Files that the nodes of a local cluster share, such as the cluster secret.

`ironkv cluster start` creates the files, and passes their contents to its nodes in environment variables. A
node that is started by hand in the same directory reads the files itself, because the other nodes would
reject it without the secret. This module must import only the standard library.
"""

import os
from pathlib import Path
from typing import Final

from ironkv.system.file_status import exists, is_file

LOCK: Final = Path("data/start_cluster.lock")
SECRET: Final = Path("data/cluster.secret")
TOKEN: Final = Path("data/console.token")
FORWARD: Final = Path("data/forward")
SHARDED: Final = Path("config/sharded")


def node_file(directory: Path, node_id: str) -> Path | None:
    """Return the settings file of a node in the local cluster in `directory`, or None if there is none.

    The result is also None unless the current user has started that cluster. Otherwise, in a shared directory
    such as /tmp, another user could choose this node's settings and secrets.
    """
    file = directory / "config" / f"{node_id}.toml"
    try:
        is_own = all((directory / each).lstat().st_uid == os.geteuid() for each in (LOCK, LOCK.parent))
        return file if is_own and is_file(file) else None
    except OSError:
        return None


def mode_variables(directory: Path) -> dict[str, str]:
    """Return the environment variables for `--forward` and `--shards`, which override the nodes' files."""
    variables = {}
    if exists(directory / FORWARD):
        variables["IRONKV_SERVER_ON_FOLLOWER_WRITE"] = "forward"
    if exists(directory / SHARDED):
        variables["IRONKV_CLUSTER_SHARDED"] = "true"
    return variables
