"""Several machines on this one, for a guide whose commands install files and use fixed ports.

Each machine is a mount namespace and a network namespace. It has its own address and users,
and private copies of the folders into which a guide installs. `ssh` and `systemctl` are stand-ins. All
machines share one PID namespace, so the kernel kills all their processes when the test leaves it.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from ironkv.testing import surroundings
from tests.programs import IP, MOUNT, UNSHARE

SSH = """\
#!/bin/sh
machine=$1
shift
exec nsenter --target "$(cat {folder}/$machine/pid)" --mount --net bash -c "$*"
"""

MACHINE = """\
cd {folder}/{name}
for path in /etc /opt /srv /usr/local/bin; do
    mkdir -p upper$path work$path
    mount -t overlay overlay -o lowerdir=$path,upperdir=upper$path,workdir=work$path $path
done
# A node warns of data on an overlay, so these folders are empty ones on the real disk.
for path in /var/lib /var/backups /var/log /run; do
    mkdir -p disk$path
    mount --bind disk$path $path
done
cp {folder}/hosts /etc/hosts
cp {folder}/ssh {folder}/systemctl /usr/local/bin/
ip link set lo up
ip link add eth0 type veth peer name {name} netns 1
nsenter --target 1 --net ip link set {name} master switch up
ip address add {address}/24 dev eth0
ip link set eth0 up
sleep infinity >/dev/null 2>&1 &
echo $! >pid
"""
"""Script that sets up one machine in new namespaces, and leaves a process behind that keeps them alive."""


class Machines:
    """Running machines, which reach each other by their names."""

    def __init__(self, folder: Path, unshare_pid: int) -> None:
        self._folder = folder
        namespaces = f"/proc/{unshare_pid}/ns"
        self._enter = ["nsenter", f"--mount={namespaces}/mnt", f"--pid={namespaces}/pid_for_children"]

    def attempt(self, name: str, script: str) -> tuple[int, str]:
        """Run a bash script as root until a command fails. Return its exit status and all its output."""
        command = shlex.join(["bash", "-euo", "pipefail", "-c", script])
        done = subprocess.run(
            [*self._enter, self._folder / "ssh", name, command],
            env=_environment(), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            text=True, timeout=300, check=False,
        )  # fmt: skip
        return done.returncode, done.stdout

    def run(self, name: str, script: str) -> str:
        """Run a bash script that must succeed, and return its output."""
        status, output = self.attempt(name, script)
        assert status == 0, f"{name}$ {script}\n{output}"
        return output


def _environment() -> dict[str, str]:
    return {**surroundings(), "PATH": f"/usr/local/bin:{os.environ['PATH']}:/usr/sbin"}


@contextmanager
def machines(folder: Path, names: Sequence[str]) -> Iterator[Machines]:
    """Run machines whose files are in `folder`. Skip the test where namespaces are not allowed."""
    IP.require()
    MOUNT.require()
    unshare = [UNSHARE.require(), "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if os.geteuid() != 0 or subprocess.run([*unshare, "true"], capture_output=True, check=False).returncode:
        pytest.skip("NOT TESTED: several machines. They need root and the right to create namespaces")
    addresses = {name: f"10.0.0.{number}" for number, name in enumerate(names, 1)}
    hosts = {"localhost": "127.0.0.1", **addresses}
    (folder / "hosts").write_text("".join(f"{address} {name}\n" for name, address in hosts.items()))
    systemctl = shlex.join([sys.executable, "-I", str(Path(__file__).with_name("systemctl.py"))])
    programs = {"ssh": SSH.format(folder=folder), "systemctl": f'#!/bin/sh\nexec {systemctl} "$@"\n'}
    for program, text in programs.items():
        (folder / program).write_text(text)
        (folder / program).chmod(0o755)
    steps = ["ip link add switch up type bridge"]
    for name, address in addresses.items():
        (folder / name).mkdir()
        script = MACHINE.format(folder=folder, name=name, address=address)
        steps.append(shlex.join(["unshare", "--mount", "--net", "bash", "-euc", script]))
    steps += ["echo ready", "read -r || true"]  # the first process exits when its standard input is closed
    with subprocess.Popen(
        [*unshare, "bash", "-euc", "\n".join(steps)],
        env=_environment(), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, umask=0o022,
    ) as first:  # fmt: skip
        assert first.stdout is not None
        assert first.stdout.readline() == "ready\n"
        yield Machines(folder, first.pid)
