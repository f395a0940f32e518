"""Runs the programs of a real library against one database of a real node, and reads its rows."""

import contextlib
import json
import os
import subprocess
from pathlib import Path

from ironkv.admin.client.connection import info
from ironkv.testing import NeverHappened, wait_for
from tests.applications.catalog import NODE_PATH
from tests.applications.running import kill_with_children

PROGRAMS = Path(__file__).with_name("programs")
PATIENCE_S = 120


class Application:
    def __init__(self, server, db, environment=None):
        self.server = server
        self.db = db
        self.url = f"redis://127.0.0.1:{server.port}/{db}"
        own = {"REDIS_URL": self.url, "RQ_REDIS_URL": self.url, "C_FORCE_ROOT": "1", "NODE_PATH": NODE_PATH}
        self.options = {"cwd": PROGRAMS, "env": {**os.environ, **own, **(environment or {})}}

    def run(self, *command):
        return subprocess.check_output(command, timeout=PATIENCE_S, **self.options)

    @contextlib.contextmanager
    def worker(self, *command):
        with subprocess.Popen(command, start_new_session=True, **self.options) as process:
            try:
                yield
            finally:
                kill_with_children(process)

    def rows(self):
        with self.server.connect() as client:
            table = json.loads(info(client.call("INFO", "queues")).get("queue_table", '{"rows": []}'))
        return {row["name"]: row for row in table["rows"] if row["db"] == self.db}

    def expect(self, name, **figures):
        """Wait until the queue has these figures, and return its row."""
        row = {}

        def has_them():
            row.update(self.rows().get(name, {}))
            return figures.items() <= row.items()

        with contextlib.suppress(NeverHappened):
            wait_for(has_them, f"{name} has {figures}", PATIENCE_S, pause=0.5)
        assert {field: row.get(field) for field in figures} == figures, row
        return row
