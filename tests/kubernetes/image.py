"""Container image with the layout and the variables of the Dockerfile. It needs no registry and no builder.

In place of the base image, it holds this machine's Python and the few programs that the chart runs.
"""

import compileall
import hashlib
import io
import json
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import tomllib
from collections.abc import Iterable, Iterator
from importlib import metadata
from os.path import normpath
from pathlib import Path
from typing import Final

from packaging.requirements import Requirement

from tests.deploy.chart import CHART_VERSION
from tests.support.containers import image_environment

ROOT: Final = Path(__file__).resolve().parents[2]
REPOSITORY: Final = "registry.example/ironkv"
SANDBOX: Final = "registry.example/sandbox:1"
PROGRAMS: Final = ("sh", "date", "find", "rm", "sleep")
AUTHORITIES: Final = "etc/ssl/certs/ca-certificates.crt"
PACKAGES: Final = "opt/ironkv/lib"


def build(archive: Path) -> None:
    """Write both images, in the format of `docker save`."""
    layer = archive.with_suffix(".layer")
    _write_layer(layer)
    with layer.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    environment = image_environment() | {
        "PATH": "/opt/ironkv/bin:/bin", "PYTHONPATH": f"/{PACKAGES}",
        "LD_LIBRARY_PATH": str(Path(sys.base_prefix, "lib").resolve()), "SSL_CERT_FILE": f"/{AUTHORITIES}",
    }  # fmt: skip
    entrypoints = {f"{REPOSITORY}:{CHART_VERSION}": ["ironkv-server"], SANDBOX: ["sleep", "infinity"]}
    with tarfile.open(archive, "w") as tar:
        tar.add(layer, "layer.tar")
        manifest = []
        for number, (name, entrypoint) in enumerate(entrypoints.items()):
            variables = [f"{name}={value}" for name, value in environment.items()]
            config = {
                "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()], "os": "linux",
                "config": {"User": "10001:10001", "Env": variables, "Entrypoint": entrypoint},
                "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
            }  # fmt: skip
            _add_text(tar, f"{number}.json", json.dumps(config))
            manifest.append({"Config": f"{number}.json", "RepoTags": [name], "Layers": ["layer.tar"]})
        _add_text(tar, "manifest.json", json.dumps(manifest))
    layer.unlink()


def _write_layer(layer: Path) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    python = Path(sys.executable).resolve()
    compileall.compile_dir(ROOT / "ironkv", quiet=1)  # the root of a pod is read-only
    files = {f"bin/{name}": Path(shutil.which(name) or name) for name in PROGRAMS}
    files |= {f"{PACKAGES}/{path.relative_to(ROOT)}": path for path in (ROOT / "ironkv").rglob("*")}
    files |= _installed(project["dependencies"] + project["optional-dependencies"].get("archive", []), set())
    files[AUTHORITIES] = Path("/", AUTHORITIES)
    library = Path(sysconfig.get_path("stdlib")).resolve()  # Python looks beside its real executable
    for part in library.iterdir():
        if part.name not in ("test", "site-packages") and not part.name.startswith("config-"):
            files |= {str(path)[1:]: path for path in (part, *part.rglob("*"))}
    files[str(python)[1:]] = python
    binaries = [path for name, path in files.items() if ".so" in path.name or "bin/" in name]
    listed = subprocess.run(["ldd", *binaries], capture_output=True, text=True, check=False).stdout
    files |= {normpath(path)[1:]: Path(path) for path in re.findall(r"\s(/\S+) \(0x", listed)}
    with tarfile.open(layer, "w", dereference=True) as tar:
        for name, path in sorted(files.items()):
            if path.is_file():
                tar.add(path, name, filter=_readable)
        _add_text(tar, "opt/ironkv/bin/python3", f'#!/bin/sh\nexec {python} "$@"\n')
        for name, target in project["scripts"].items():
            module, function = target.split(":")
            text = f"#!{python}\nfrom {module} import {function}\nraise SystemExit({function}())\n"
            _add_text(tar, f"opt/ironkv/bin/{name}", text)


def _installed(requirements: Iterable[str], seen: set[str]) -> Iterator[tuple[str, Path]]:
    """Yield the files of these packages and of their dependencies, each with its name in the image."""
    for each in map(Requirement, requirements):
        if each.name not in seen and (each.marker is None or each.marker.evaluate({"extra": ""})):
            seen.add(each.name)
            package = metadata.distribution(each.name)
            for file in package.files or ():
                if file.parts[0] != "..":
                    yield f"{PACKAGES}/{file}", Path(file.locate())
            yield from _installed(package.requires or (), seen)


def _readable(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.mode = 0o755
    member.mtime = int(member.mtime)
    return member


def _add_text(tar: tarfile.TarFile, name: str, text: str) -> None:
    member = _readable(tarfile.TarInfo(name))
    member.size = len(text.encode())
    tar.addfile(member, io.BytesIO(text.encode()))
