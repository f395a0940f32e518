"""Installs, upgrades, renews, rotates, grows, archives and restores the Helm chart on a real kubelet.

It needs root, Debian 12, micromamba and Redis. It installs no package on the system, and its
processes and mounts are in namespaces that disappear when it exits.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tests.kubernetes import image, machine
from tests.kubernetes.api import run
from tests.programs import BUILD, GARAGE

CONDA: Final = (
    "kubernetes-server=1.34", "kubernetes-node=1.34", "kubernetes-client=1.34", "kubernetes-helm=4", "etcd"
)  # fmt: skip
PARTS: Final = ("first_month", "steps", "shards")
DEBIAN: Final = ("containerd", "runc", "containernetworking-plugins")
UNSHARE: Final = (
    "setpriv", "--pdeathsig=KILL",
    "unshare", "--pid", "--mount-proc", "--net", "--uts", "--ipc", "--fork", "--kill-child",
)  # fmt: skip
"""Start of a command in private namespaces, which end with this process even if that is killed."""


def install(programs: Path) -> None:
    """Unpack the programs into a folder, unless they are there."""
    programs.mkdir(parents=True, exist_ok=True)
    if not (programs / "conda" / "bin" / "kubelet").exists():
        run("micromamba", "create", "--yes", "--prefix", programs / "conda", "-c", "conda-forge", *CONDA)
    if not (BUILD / "garage" / "bin" / "garage").exists():
        run("env", "-C", image.ROOT, *GARAGE.how_to_install.split())
    if not (programs / "debian").exists():
        with tempfile.TemporaryDirectory(dir=programs) as folder:
            run("env", "-C", folder, "apt-get", "download", *DEBIAN)
            for package in [*Path(folder).glob("*.deb")]:
                run("dpkg-deb", "--extract", package, Path(folder) / "all")
            (Path(folder) / "all").rename(programs / "debian")


def inside(work: Path, programs: Path, parts: Sequence[str], *, keep: bool) -> int:
    """Run the test as process 1 of the namespaces."""
    try:
        machine.start(work, programs / "debian" / "usr" / "lib" / "cni")
        status = int(
            any(subprocess.call([sys.executable, "-m", f"tests.kubernetes.{each}"]) for each in parts)
        )
    except Exception:
        traceback.print_exc()
        status = 1
    if status and keep:
        print(f"Kubernetes runs until Ctrl-C. Enter it with `nsenter --all`, and use {work}/kubeconfig")
        signal.pause()
    return status


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools/kubernetes-test", description=__doc__)
    parser.add_argument("--keep", action="store_true", help="keep Kubernetes running after a failure")
    parser.add_argument("--only", choices=PARTS, action="append", help="run only this part; may be repeated")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    programs = image.ROOT / "build" / "kubernetes"
    if options.inside:
        return inside(options.inside, programs, options.only or PARTS, keep=options.keep)
    if os.geteuid() != 0:
        parser.error("it needs root, for namespaces and containers")
    os.umask(0o022)
    install(programs)
    work = Path(tempfile.mkdtemp(prefix="ironkv-kubernetes-"))
    image.build(work / "image.tar")
    run(image.ROOT / "tools" / "pack-chart", work / "chart.tgz", image.REPOSITORY)
    folders = [programs / each for each in ("conda/bin", "debian/usr/bin", "debian/usr/sbin")]
    path = os.pathsep.join([*map(str, folders), os.environ["PATH"], "/usr/sbin"])
    environment = {"PATH": path, "HOME": str(work), "KUBECONFIG": str(work / "kubeconfig")}
    command = [*UNSHARE, sys.executable, "-u", "-m", "tests.kubernetes", f"--inside={work}", *sys.argv[1:]]
    try:
        status = subprocess.call(command, cwd=image.ROOT, env=environment)
    finally:
        (work / "image.tar").unlink()
    if status:
        print(f"the logs of Kubernetes and of the pods are in {work}/log")
    else:
        shutil.rmtree(work)
    return status


if __name__ == "__main__":
    sys.exit(main())
