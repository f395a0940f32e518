"""Crash reporter of a real process: which exits it blames on the running script, and which not."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ironkv.admin.local.processes import Process
from tests.programs import UNSHARE

pytestmark = pytest.mark.system

SHA = "5ca1ab1e" * 5
HANG_S, HANG_CPU_S = 0.5, 0.2
"""Seconds without a reaction, and processor seconds, that count as a hang: shorter than in production."""

PRELUDE = f"""
import ctypes, os, signal, sys, threading, time
from pathlib import Path
from ironkv.state.commands.scripting.redis_call import IN_COMMAND, STATE
from ironkv.features.scripts import crash_reporter
crash_reporter.HANG_S, crash_reporter.HANG_CPU_S = {HANG_S}, {HANG_CPU_S}
crash_reporter.CHECK_EVERY_S = 0.05
watch = crash_reporter.start_reporter(Path(sys.argv[1]), "node1")

def work_in_lua(seconds):
    until = time.thread_time() + seconds
    while time.thread_time() < until:
        pass

def in_thread(work):
    thread = threading.Thread(target=work)
    thread.start()
    thread.join()

def overflow_the_stack():
    watch.begin(SHA)
    from lupa.lua51 import LuaRuntime
    LuaRuntime().execute("string.find(string.rep('a', 1e6), string.rep('a?', 5e5))")

def exhaust_memory():
    from ironkv.state.lua.interpreter import Interpreter
    interpreter = Interpreter("7.2.4")
    watch.begin(SHA)
    tables = []
    while True:  # Lua cannot report that memory ends, and panics
        watch.alive()
        tables.append(interpreter._lua.table_from([b"%d-%d" % (len(tables), n) * 5000 for n in range(100)]))

def never_return():
    watch.begin(SHA)
    from lupa.lua51 import LuaRuntime
    LuaRuntime().execute("string.find(string.rep('a', 5000), string.rep('a-', 40) .. 'b')")

SHA = b"{SHA}"
print("ready", flush=True)
"""

Start = Callable[[str], subprocess.Popen[str]]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Return a function that starts a process with a crash reporter and runs the given code in it."""
    started: list[subprocess.Popen[str]] = []

    def begin(work: str) -> subprocess.Popen[str]:
        command = [sys.executable, "-c", PRELUDE + work, str(tmp_path)]
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        started.append(process)
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        return process

    yield begin
    for process in started:
        process.kill()
        process.communicate(timeout=60)  # the reporter holds the pipes, too: this waits for its end


def reports(directory: Path) -> list[str]:
    """Return the saved reports about the script."""
    file = directory / "crashed-scripts"
    if not file.exists():
        return []
    assert file.stat().st_mode & 0o777 == 0o600
    found = [json.loads(line) for line in file.read_text().splitlines()]
    assert {sha for sha, _ in found} == {SHA}
    return [report for _, report in found]


def test_lua_panic_is_reported(start: Start, tmp_path: Path) -> None:
    process = start("exhaust_memory()")
    process.communicate(timeout=60)
    assert process.returncode == -signal.SIGABRT
    assert reports(tmp_path)[0].startswith("Aborted on node1")


@pytest.mark.parametrize("name", ["SIGSEGV", "SIGBUS", "SIGILL", "SIGFPE", "SIGABRT"])
def test_crash_signal_is_reported(start: Start, tmp_path: Path, name: str) -> None:
    process = start(f"watch.begin(SHA); signal.raise_signal(signal.{name})")
    _, errors = process.communicate(timeout=60)
    assert process.returncode == -getattr(signal, name), "it dies as it would have"
    (report,) = reports(tmp_path)
    assert "on node1 at 20" in report
    assert "Current thread" in errors, "the log says where"


@pytest.mark.parametrize(
    "work",
    [
        "watch.begin(SHA); ctypes.string_at(0)",
        "watch.begin(SHA); watch.memory[STATE] = IN_COMMAND; ctypes.string_at(0)",
        "in_thread(lambda: (watch.begin(SHA), ctypes.string_at(0)))",
        "overflow_the_stack()",
        "in_thread(overflow_the_stack)",
    ],
)
def test_crash_in_c_code_is_reported(start: Start, tmp_path: Path, work: str) -> None:
    process = start(work)
    process.communicate(timeout=60)
    assert process.returncode == -signal.SIGSEGV
    assert "Segmentation fault on node1" in reports(tmp_path)[0]


@pytest.mark.parametrize(
    "work",
    [
        "watch.begin(SHA); os.kill(os.getpid(), signal.SIGKILL)",
        "watch.begin(SHA); os.kill(os.getpid(), signal.SIGTERM)",
        "watch.begin(SHA); os._exit(70)",
        "watch.begin(SHA); watch.end(); ctypes.string_at(0)",
        "watch.begin(SHA); in_thread(lambda: ctypes.string_at(0))",
        "ctypes.string_at(0)",
    ],
)
def test_other_exits_are_not_reported(start: Start, tmp_path: Path, work: str) -> None:
    start(work).communicate(timeout=60)
    assert reports(tmp_path) == []


@pytest.mark.parametrize("work", ["never_return()", "in_thread(never_return)"])
def test_hang_in_c_code_kills_the_process(start: Start, tmp_path: Path, work: str) -> None:
    process = start(work)
    process.communicate(timeout=120)
    assert process.returncode == -signal.SIGKILL
    assert reports(tmp_path)[0].startswith("no reaction for")


@pytest.mark.parametrize(
    ("work", "reason"),
    [("watch.begin(SHA); ctypes.string_at(0)", "Segmentation fault"), ("never_return()", "no reaction for")],
)
def test_reporter_works_beside_pid_1_of_a_container(tmp_path: Path, work: str, reason: str) -> None:
    """PID 1 ignores signals from its container, and all other processes there end with it."""
    container = (UNSHARE.require(), "--pid", "--fork", "--mount-proc")
    if subprocess.run([*container, "true"], capture_output=True, check=False).returncode != 0:
        pytest.skip("NOT TESTED: a container. Making one needs the right to unshare")
    command = [*container, sys.executable, "-c", f"{PRELUDE}assert os.getpid() == 1; {work}", str(tmp_path)]
    done = subprocess.run(command, capture_output=True, timeout=120, check=False)
    assert done.returncode != 0
    assert reports(tmp_path)[0].startswith(reason)


@pytest.mark.slow
def test_long_script_that_reacts_is_not_reported(start: Start, tmp_path: Path) -> None:
    process = start(f"""
watch.begin(SHA)
for _ in range(15):
    work_in_lua({HANG_CPU_S / 4})
    watch.alive()
watch.memory[STATE] = IN_COMMAND
work_in_lua({1.5 * HANG_S})
watch.alive()
watch.end()
work_in_lua({1.5 * HANG_S})
""")
    process.communicate(timeout=120)
    assert process.returncode == 0
    assert reports(tmp_path) == []


def test_stopped_or_sleeping_process_does_not_count_as_hanging(start: Start, tmp_path: Path) -> None:
    process = start(f"""
watch.begin(SHA)
work_in_lua({HANG_CPU_S / 4})
print("sleeps", flush=True)
time.sleep({3 * HANG_S})
watch.end()
""")
    assert process.stdout is not None
    assert process.stdout.readline() == "sleeps\n"
    process.send_signal(signal.SIGSTOP)
    time.sleep(3 * HANG_S)
    process.send_signal(signal.SIGCONT)
    process.communicate(timeout=120)
    assert process.returncode == 0
    assert reports(tmp_path) == []


@pytest.mark.smoke
def test_reporter_ignores_termination_signals(start: Start, tmp_path: Path) -> None:
    process = start("watch.begin(SHA); print('runs', flush=True); signal.pause()")
    assert process.stdout is not None
    assert process.stdout.readline() == "runs\n"
    reporter = int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text())
    until = time.monotonic() + 10
    while Path(f"/proc/{reporter}/comm").read_text() != "ironkv-reporter\n":
        assert time.monotonic() < until
        time.sleep(0.01)
    seen = Process.seen(reporter)
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        os.kill(reporter, number)
    process.send_signal(signal.SIGABRT)
    process.communicate(timeout=60)
    assert reports(tmp_path), "it was still there"
    assert seen is None or seen.wait_gone(2), "and ended with the node"
