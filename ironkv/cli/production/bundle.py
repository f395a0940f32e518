"""Bundle: a tar file with everything that one machine needs, which `init` writes and `install` reads.

Each node's machine has a bundle of its own. All machines that run only a proxy share one without any secret.
"""

import hashlib
import io
import shlex
import tarfile
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from typing import BinaryIO, Final

from ironkv import exit_status
from ironkv.cli.failure import Refused
from ironkv.cli.production.inventory import (
    ADMIN_SECRET,
    AUTHORITY,
    CREDENTIALS,
    INVENTORY,
    PROXY_ONLY,
    Inventory,
)
from ironkv.cli.production.node_file import CERTIFICATE
from ironkv.system import tls

SETTINGS: Final = "node.toml"
NODE_FILES: Final = (INVENTORY, SETTINGS, CERTIFICATE, AUTHORITY, ADMIN_SECRET, CREDENTIALS)
PROXY_FILES: Final = (INVENTORY, AUTHORITY)
CHECKSUMS: Final = "SHA256SUMS"
"""File with the checksums of the others, because tar itself protects only its headers."""
SIZE_MAX: Final = 4 << 20
"""Maximum bytes that are read of a bundle. A real one has about 10 kB."""


def file_name(host: str) -> str:
    """Return the name of a machine's bundle in the folder of `ironkv init`."""
    return f"{host}.tar"


def install_command(folder: Path) -> str:
    """Return the shell command that installs the bundle of the machine `$node`."""
    return f'ssh "root@$node" /opt/ironkv/bin/ironkv install - < {shlex.quote(str(folder))}/$node.tar'


def pack(files: Mapping[str, bytes]) -> bytes:
    """Return a bundle. `files` has the content for each name in `NODE_FILES` or `PROXY_FILES`, in order."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for name, content in {**files, CHECKSUMS: _checksums(files)}.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            member.mode = 0o600
            member.mtime = int(time.time())
            tar.addfile(member, io.BytesIO(content))
    return packed.getvalue()


def unpack(stream: BinaryIO) -> dict[str, bytes]:
    """Return the content for each name in `NODE_FILES` or `PROXY_FILES`. Raises Refused, OSError.

    Nothing is extracted to the disk, so no name or link in the tar file can choose where `install` writes.
    """
    try:
        with tarfile.open(fileobj=io.BytesIO(stream.read(SIZE_MAX)), mode="r:") as tar:
            host = Inventory.parse(_read(tar, INVENTORY), "the bundle").host
            files = {name: _read(tar, name) for name in (PROXY_FILES if host == PROXY_ONLY else NODE_FILES)}
            if _read(tar, CHECKSUMS) != _checksums(files):
                raise ValueError("a checksum is wrong")
    except (tarfile.TarError, KeyError, ValueError) as error:
        raise Refused(
            f"this is not a complete bundle of `ironkv init`: {error.args[0]}", exit_status.FATAL_ERROR
        ) from None
    return files


def certificate_rejection(
    certificate: bytes, trusted: bytes, host: str, scratch: Path
) -> tls.Rejection | None:
    """Return why a node with the CAs in `trusted` would reject a machine's certificate and key, or None.

    OpenSSL loads a key only from a file, which is kept in the folder `scratch` for a moment. Raises OSError,
    tls.TlsError.
    """
    with (
        tempfile.NamedTemporaryFile(dir=scratch) as own,
        tempfile.NamedTemporaryFile(dir=scratch) as authority,
    ):
        Path(own.name).write_bytes(certificate)
        Path(authority.name).write_bytes(trusted)
        return tls.peer_rejection(tls.Files(own.name, own.name, authority.name), host)


def _read(tar: tarfile.TarFile, name: str) -> bytes:
    member = tar.getmember(name)
    content = tar.extractfile(member) if member.isreg() and member.size < SIZE_MAX else None
    if content is None:
        raise ValueError(f"{name} is not a small, regular file")
    return content.read()


def _checksums(files: Mapping[str, bytes]) -> bytes:
    return "".join(f"{hashlib.sha256(files[name]).hexdigest()}  {name}\n" for name in files).encode()
