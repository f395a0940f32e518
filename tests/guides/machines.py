"""Several machines on this one, for a guide whose commands install files and use fixed ports.

Each machine has its own address, users and files, and `ssh` is a stand-in that enters another machine. There
are two kinds of machines:

- A plain machine is a mount namespace and a network namespace, with private copies of the folders into which
  a guide installs. Its `systemctl` is the stand-in of `systemctl.py`.
- A booted machine is a container of `systemd-nspawn`, in which a real systemd runs the units with their
  sandbox. Its root directory has an overlay of this machine's `/usr`, and only a few files of `/etc`, so that
  none of this machine's services starts there. It also sees this checkout and the Python of the tests.

All machines run below one PID namespace, so the kernel kills all their processes when the test leaves it.
"""

import os
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.programs import IP, MOUNT, PGREP, SYSTEMD_NSPAWN, UNSHARE, Program

PATH = "/usr/local/bin:/usr/bin:/usr/sbin"

PYTHON = Path(sys.executable).resolve()
"""The Python of the tests, outside their virtual environment. The distribution's may be too old."""
OLD_PYTHON = Path(Program("python3.14", "uv python install 3.14").find() or "/usr/bin/python3.14").resolve()
"""The oldest Python of the previous version. It may not exist."""

SSH = """\
#!/bin/sh
while test "$1" = -o; do shift 2; done
machine=${{1#root@}}
shift
exec nsenter --target "$(cat {folder}/$machine.pid)" --all \\
    env -i PATH={path} HOME=/root LANG=C.UTF-8 OPENSSL_CONF=/dev/null bash -c "cd && $*"
"""

SCP = """\
#!/bin/bash -e
target=${!#}
for file in "${@:1:$#-1}"; do
    ssh "${target%%:*}" install -m "$(stat -c %a "$file")" /dev/stdin "${target#*:}${file##*/}" <"$file"
done
"""

NETWORK = """\
cd {files}
ip link set lo up
ip link add eth0 type veth peer name {name} netns 1
nsenter --target 1 --net ip link set {name} master switch up
ip address add {address}/24 dev eth0
ip link set eth0 up
"""
"""First part of the script that sets up one machine in new namespaces."""

PLAIN = """\
for path in /etc /opt /root /srv /usr/local/bin; do
    mkdir -p upper$path work$path
    mount -t overlay overlay -o lowerdir=$path,upperdir=upper$path,workdir=work$path $path
done
# A node warns of data on an overlay, so these folders are empty ones on the real disk.
for path in /var/lib /var/backups /var/log /run; do
    mkdir -p disk$path
    mount --bind disk$path $path
done
cp {folder}/hosts /etc/hosts
cp {folder}/ssh {folder}/scp {folder}/systemctl /usr/local/bin/
sleep infinity >/dev/null 2>&1 &
echo $! >{folder}/{name}.pid
"""
"""Second part for a plain machine. The process that it leaves behind keeps the namespaces alive."""

BOOTED = """\
mkdir -p upper work root/{{etc/systemd/system,opt,root,srv,usr,var/lib}}
cp -a /bin /lib /sbin $(ls -d /lib64 2>/dev/null) root/
mount -t overlay overlay -o lowerdir=/usr,upperdir=upper,workdir=work root/usr
cp -a /etc/{{alternatives,group,ld.so.cache,login.defs,nsswitch.conf,os-release,pam.d,passwd,ssl}} root/etc/
cp {folder}/hosts root/etc/
# Without an id, systemd would take this for the first boot, and enable every unit that is installed.
systemd-id128 new >root/etc/machine-id
mount -t tmpfs tmpfs /run
for cgroup in {cgroups}; do
    mkdir $cgroup/${{PWD##*/}}
    echo $$ >$cgroup/${{PWD##*/}}/cgroup.procs
done
{nspawn} --boot --register=no --keep-unit --network-namespace-path=/proc/$$/ns/net --directory=root \\
    --machine={name} --bind-ro={folder}/shared {binds} --console=passive --resolv-conf=off \\
    >nspawn.log 2>&1 &
until first=$(pgrep --parent $! --exact systemd) && test -S /proc/$first/root/run/systemd/private; do
    kill -0 $! || {{ cat nspawn.log; exit 1; }}
    sleep 0.1
done
echo $first >{folder}/{name}.pid
{folder}/ssh {name} systemctl start multi-user.target
"""
"""Second part for a booted machine."""

DESTROY = """\
ip link delete {name}
kill -9 $(pgrep --ns "$(cat {folder}/{name}.pid)" --nslist net)
"""


class Machines:
    """Running machines, which reach each other by their names. The first has the address 10.0.0.1."""

    def __init__(self, folder: Path, unshare_pid: int, names: Sequence[str], cgroups: Sequence[Path]) -> None:
        self.shared = folder / "shared"
        """Folder that every machine can read under this path."""
        self._folder = folder
        self._addresses = {name: f"10.0.0.{number}" for number, name in enumerate(names, 1)}
        self._cgroups = cgroups
        self.booted: set[str] = set()
        """Names of the machines that have a real systemd."""
        namespaces = f"/proc/{unshare_pid}/ns"
        self._enter = [
            "nsenter",
            f"--mount={namespaces}/mnt",
            f"--net={namespaces}/net",
            f"--pid={namespaces}/pid_for_children",
        ]
        self._write_files()

    def _write_files(self) -> None:
        self._folder.chmod(0o755)
        self.shared.mkdir(mode=0o755)
        hosts = {"localhost": "127.0.0.1", **self._addresses}
        (self._folder / "hosts").write_text("".join(f"{address} {name}\n" for name, address in hosts.items()))
        systemctl = shlex.join([sys.executable, "-I", str(Path(__file__).with_name("systemctl.py"))])
        programs = {
            "ssh": SSH.format(folder=self._folder, path=PATH),
            "scp": SCP,
            "systemctl": f'#!/bin/sh\nexec {systemctl} "$@"\n',
        }
        for program, text in programs.items():
            (self._folder / program).write_text(text)
            (self._folder / program).chmod(0o755)

    def start(self, name: str, *, is_booted: bool) -> None:
        """Start a machine on which nothing is installed."""
        if is_booted:
            self.booted.add(name)
        # A virtual environment may reach its Python through a link, which `sys.base_prefix` keeps.
        pythons = {PYTHON.parents[1], OLD_PYTHON.parents[1], Path(sys.base_prefix), Path(sys.prefix)}
        programs = {*pythons, Path(__file__).resolve().parents[2]}
        script = (NETWORK + (BOOTED if is_booted else PLAIN)).format(
            folder=self._folder,
            files=tempfile.mkdtemp(prefix=f"{name}.", dir=self._folder),
            name=name,
            address=self._addresses[name],
            cgroups=shlex.join(map(str, self._cgroups)),
            nspawn=SYSTEMD_NSPAWN.find(),
            binds=shlex.join(f"--bind-ro={path}" for path in programs if not path.is_relative_to("/usr")),
        )
        status, output = self._outside("unshare", "--mount", "--net", "bash", "-euc", script)
        assert status == 0, output

    def replace(self, name: str) -> None:
        """Cut a machine off, kill its processes, and start an empty one with the same name and address."""
        self._outside("bash", "-c", DESTROY.format(folder=self._folder, name=name))
        self.start(name, is_booted=name in self.booted)

    def attempt(self, name: str, script: str) -> tuple[int, str]:
        """Run a bash script as root until a command fails. Return its exit status and all its output."""
        command = shlex.join(["bash", "-euo", "pipefail", "-c", script])
        return self._outside(str(self._folder / "ssh"), name, command)

    def run(self, name: str, script: str) -> str:
        """Run a bash script that must succeed, and return its output."""
        status, output = self.attempt(name, script)
        assert status == 0, f"{name}$ {script}\n{output}"
        return output

    def _outside(self, *command: str) -> tuple[int, str]:
        """Run a command in the namespaces that contain all machines."""
        done = subprocess.run(
            [*self._enter, *command],
            env={"PATH": PATH}, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            text=True, timeout=300, check=False, umask=0o022,
        )  # fmt: skip
        return done.returncode, done.stdout


@contextmanager
def _cgroups_for_systemd() -> Iterator[list[Path]]:
    """Create a cgroup in each hierarchy that systemd manages, and afterwards remove all that is in it."""
    root = Path("/sys/fs/cgroup")
    hierarchies = [
        path for path in (root, root / "systemd", root / "unified") if (path / "cgroup.procs").exists()
    ]
    if not hierarchies or not all(os.access(path, os.W_OK) for path in hierarchies):
        pytest.skip("NOT TESTED: a real systemd. It needs the right to create cgroups")
    # systemd-nspawn expects the same path in all hierarchies.
    cgroups = [path / f"ironkv-guides-{os.getpid()}" for path in hierarchies]
    try:
        for cgroup in cgroups:
            cgroup.mkdir()
        yield cgroups
    finally:
        for cgroup in cgroups:
            for directory, _, _ in os.walk(cgroup, topdown=False):
                os.rmdir(directory)


@contextmanager
def machines(folder: Path, names: Sequence[str], booted: Collection[str] = ()) -> Iterator[Machines]:
    """Run machines whose files are in `folder`. Those in `booted` get a real systemd.

    Skips the test where namespaces are not allowed.
    """
    IP.require()
    MOUNT.require()
    PGREP.require()
    if booted:
        SYSTEMD_NSPAWN.require()
    unshare = [UNSHARE.require(), "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if os.geteuid() != 0 or subprocess.run([*unshare, "true"], capture_output=True, check=False).returncode:
        pytest.skip("NOT TESTED: several machines. They need root and the right to create namespaces")
    # The first process exits when its standard input is closed.
    script = "ip link add switch up type bridge\necho ready\nread -r || true"
    with ExitStack() as stack:
        cgroups = stack.enter_context(_cgroups_for_systemd()) if booted else []
        first = stack.enter_context(
            subprocess.Popen(
                [*unshare, "bash", "-euc", script],
                env={"PATH": PATH}, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
            )
        )  # fmt: skip
        assert first.stdout is not None
        assert first.stdout.readline() == "ready\n"
        running = Machines(folder, first.pid, names, cgroups)
        for name in names:
            running.start(name, is_booted=name in booted)
        yield running
