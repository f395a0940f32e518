"""Stand-in for `systemctl` on the plain machines of `machines.py`, which starts, reloads and stops services.

It reads the installed unit, and runs the unit's command with its user, environment and state directories.
For `Type=notify`, it returns when the service is ready. It does not apply the unit's sandbox.
"""

import ctypes
import os
import pwd
import select
import shlex
import signal
import socket
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

SYS_PIDFD_OPEN = 434


def open_pidfd(pid: int) -> int:
    """Do what `os.pidfd_open` does, which the Python of conda-forge does not have."""
    descriptor = ctypes.CDLL(None).syscall(SYS_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        raise ProcessLookupError(pid)
    return descriptor


def read_unit(name: str) -> dict[str, list[str]]:
    """Return the values of each directive. The unit `ironkv@node1` is an instance of `ironkv@.service`."""
    template, at, instance = name.partition("@")
    text = Path(f"/etc/systemd/system/{template}{at}.service").read_text().replace("%i", instance)
    unit = defaultdict(list)
    for line in text.splitlines():
        directive, _, value = line.partition("=")
        unit[directive].append(value)
    return unit


def environment_of(unit: dict[str, list[str]]) -> dict[str, str]:
    assignments = [word for value in unit["Environment"] for word in shlex.split(value)]
    for value in unit["EnvironmentFile"]:
        file = Path(value.removeprefix("-"))
        if file.exists() or not value.startswith("-"):
            assignments += [" ".join(shlex.split(line)) for line in file.read_text().splitlines()]
    return {"PATH": os.environ["PATH"], **dict(each.split("=", 1) for each in assignments)}


def start(name: str, command: str = "ExecStart", **variables: str) -> None:
    """Run a command of the unit, and wait until it, or the main process that it names, is ready."""
    unit = read_unit(name)
    (user,) = unit["User"]
    for directory in " ".join(unit["StateDirectory"]).split():
        Path("/var/lib", directory).mkdir(parents=True, exist_ok=True)
        if Path("/var/lib", directory).stat().st_uid != pwd.getpwnam(user).pw_uid:
            subprocess.run(["chown", "-R", f"{user}:{user}", Path("/var/lib", directory)], check=True)
    notifications = Path(f"/run/{name}.notify")
    notifications.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager, open(f"/run/{name}.log", "ab") as log:
        manager.bind(str(notifications))
        notifications.chmod(0o666)
        service = subprocess.Popen(
            ["sh", "-c", f'ulimit -n "$(ulimit -Hn)"; exec {unit[command][0]}'],
            env={
                **environment_of(unit),
                **variables,
                "NOTIFY_SOCKET": str(notifications),
                "INVOCATION_ID": name,
            },
            cwd=next(iter(unit["WorkingDirectory"]), "/"),
            user=user,
            group=user,
            extra_groups=[],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
        pid = service.pid
        exit_event = open_pidfd(pid)
        while unit["Type"] == ["notify"]:
            if manager not in select.select([manager, exit_event], [], [])[0]:
                sys.exit(f"{name} has failed:\n{Path(log.name).read_text()}")
            notification = manager.recv(4096)
            if notification.startswith(b"MAINPID="):
                pid = int(notification.removeprefix(b"MAINPID="))
                exit_event = open_pidfd(pid)
            if b"READY=1" in notification:
                break
        Path(f"/run/{name}.pid").write_text(str(pid))


def stop(name: str) -> None:
    pid_file = Path(f"/run/{name}.pid")
    if pid_file.exists():
        pid = int(pid_file.read_text())
        process = open_pidfd(pid)
        os.kill(pid, signal.SIGTERM)
        select.select([process], [], [])
        pid_file.unlink()


def main_pid(name: str) -> str:
    pid_file = Path(f"/run/{name}.pid")
    return pid_file.read_text() if pid_file.exists() else "0"


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["enable", "--now", name] | ["start", name]:
            if main_pid(name) == "0":
                start(name)
        case ["restart", name]:
            stop(name)
            start(name)
        case ["reload", name]:
            start(name, "ExecReload", MAINPID=main_pid(name))
        case ["stop", name]:
            stop(name)
        case ["show", "--property=MainPID", "--value", name]:
            print(main_pid(name))
        case ["daemon-reload"] | ["enable", *_] | ["reset-failed", _]:
            pass
        case other:
            sys.exit(f"this stand-in for systemctl does not know {other}")
