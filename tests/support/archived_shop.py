"""The application of the guides, on a cluster with continuous backup."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ironkv.admin.client.connection import Argument
from ironkv.testing import TIMEOUT, Server
from tests.guides.sections import Section
from tests.programs import ANY_REDIS
from tests.support.archives import wait_until_uploaded

EXAMPLE_URL = "s3://backups/shop"


class Shop:
    """A server with an archive, and the operator who follows the guide."""

    def __init__(self, server: Server, folder: Path, url: str) -> None:
        self.server = server
        self.folder = folder
        self.url = url

    def call(self, *command: Argument) -> Any:
        with self.server.connect(TIMEOUT) as client:
            return client.call(*command)

    def find_mistake(self, key: str) -> str:
        wait_until_uploaded(self.server)
        section = Section("undo.md", "Undo from an archive", self.folder)
        return section.run("ironkv dump", {EXAMPLE_URL: self.url, "orders": key, "14:00": 0}).split()[0]

    def undo(self, place: str, status: int = 0, options: str = "") -> str:
        section = Section("undo.md", "Undo from an archive", self.folder)
        values = {EXAMPLE_URL: self.url, "4711": place}
        return section.run("ironkv import", values, options=f"-p {self.server.port} {options}", status=status)

    def run_recipe(self, heading: str, beginning: str) -> None:
        """Run a command of redis-cli from the steps for a job queue."""
        command = Section("undo.md", heading, self.folder).command(beginning)
        client = f"{ANY_REDIS.require().program('cli')} -e -p {self.server.port}"
        subprocess.run(command.replace("redis-cli", client), shell=True, check=True, capture_output=True)


@contextmanager
def open_shop(folder: Path, **archive: object) -> Iterator[Shop]:
    url = (folder / "archive").as_uri()
    with Server(parent=folder, settings={"archive": {"url": url, "interval_ms": 50, **archive}}) as server:
        wait_until_uploaded(server)
        yield Shop(server, folder, url)
