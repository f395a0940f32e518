"""Every commit meets the slow or failing disk of the chaos tests, and no failed one is acknowledged."""

import sys
import time
from pathlib import Path

import pytest

from ironkv import exit_status
from ironkv.admin.client.connection import ErrorReply
from ironkv.testing import Server
from tests.chaos.hosts import build_weather, write_weather
from tests.programs import COMPILER

pytestmark = [pytest.mark.system, pytest.mark.skipif(sys.platform != "linux", reason="needs LD_PRELOAD")]

WITHOUT_IO_SUBMIT = "import os; del os.eventfd; from ironkv.__main__ import main; main()"
SYNC_MS = 100


@pytest.mark.parametrize("way", ["io_submit", "pwrite", "LMDB"])
def test_a_write_waits_for_a_slow_disk_and_is_not_acknowledged_on_a_failing_one(
    way: str, tmp_path: Path
) -> None:
    COMPILER.require()
    build_weather(tmp_path)
    weather = tmp_path / "weather"
    write_weather(weather)
    environment = {"LD_PRELOAD": str(tmp_path / "weather.so"), "CHAOS_WEATHER": str(weather)}
    server = Server(parent=tmp_path, environment=environment)
    if way == "pwrite":
        server.command = (sys.executable, "-c", WITHOUT_IO_SUBMIT)
    value = b"x" * (1 << 20 if way == "LMDB" else 1)
    with server, server.connect() as client:
        client.call("SET", "first", value)
        write_weather(weather, sync_ms=SYNC_MS)
        for number in range(5):
            began = time.monotonic()
            client.call("SET", number, value)
            assert time.monotonic() - began >= SYNC_MS / 1000

        write_weather(weather, sync_fails=True)
        with pytest.raises((OSError, ErrorReply)):
            client.call("SET", "failed", value)
        assert server.exit_status() == exit_status.FATAL_ERROR

        write_weather(weather)
        server.start()
        with server.connect() as again:
            assert again.call("EXISTS", "first", *range(5)) == 6
