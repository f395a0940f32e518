"""Runs a module of IronKV in a new Python process, without a fork.

A forked child has only the thread that forked. A lock that another thread held at that moment stays locked in
the child forever. The offline tools have such threads, for example to draw a progress bar or to decrypt a
backup.
"""

import os
import subprocess
import sys
from collections.abc import Sequence


def start_module(
    name: str, *arguments: object, pass_fds: Sequence[int] = (), stderr: int | None = None
) -> subprocess.Popen[bytes]:
    """Start `python -m NAME ARGUMENT…`. Raises OSError.

    The child searches for modules where this process does, so both run the same version of IronKV. `-P` keeps
    the child from also searching the working directory, in which other users may have put files.
    """
    return subprocess.Popen(
        [sys.executable, "-P", "-m", name, *map(str, arguments)],
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=stderr,
        pass_fds=pass_fds,
    )
