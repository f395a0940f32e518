"""What the tests of the sites in docs/django.md and docs/nodejs.md share."""

import contextlib
import os
import signal
import subprocess
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import redis

from ironkv.testing import Cluster, wait_for
from tests.clients.crew import surroundings

PATIENCE_S: Final = 300


class Site:
    """The processes of a project in a folder. They append a word to the file `done` for each event."""

    def __init__(self, folder: Path, environment: Mapping[str, str]) -> None:
        self.folder = folder
        self.processes: list[subprocess.Popen[bytes]] = []
        self._environment = {**surroundings(), **environment}
        (folder / "done").touch()

    def start_process(self, words: Sequence[str]) -> None:
        self.processes.append(
            subprocess.Popen(words, cwd=self.folder, env=self._environment, process_group=0)
        )

    def close(self) -> None:
        for process in self.processes:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def done(self) -> Counter[str]:
        return Counter((self.folder / "done").read_text().split())

    def wait_for(self, *words: str) -> None:
        wait_for(lambda: {*words} <= {*self.done()}, f"the site has recorded {words}", PATIENCE_S)


def create_app_user(cluster: Cluster) -> tuple[str, str]:
    """Create the user `app` of production, and return its URLs: the one that waits, and the fail-fast one."""
    with redis.Redis.from_url(cluster.url, socket_timeout=None) as admin:
        rules = "on >secret ~* &* +@all -@admin +client|list -flushall -flushdb"
        admin.execute_command("ACL", "SETUSER", "app", *rules.split())
    return cluster.url.replace("//", "//app:secret@"), cluster.fail_fast_url.replace("//", "//app:secret@")


def with_urls(code: str, waiting_url: str, fail_fast_url: str) -> str:
    """Return the code of a guide with these URLs in place of the proxy's default ports."""
    return code.replace("redis://127.0.0.1:6379", waiting_url).replace(
        "redis://127.0.0.1:6380", fail_fast_url
    )
