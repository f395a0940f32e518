"""A certificate authority for tests, and the files in which nodes find certificates."""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from ironkv.admin.local.processes import Process
from ironkv.system import tls
from ironkv.testing import Server, free_ports


class Authority:
    """Certificate authority that writes its certificates to files."""

    def __init__(self, path: Path) -> None:
        self.path = path
        path.mkdir()
        self._ca = trustme.CA()
        self.file = str(path / "ca.pem")
        self._ca.cert_pem.write_to_path(self.file)

    def files(self, *names: str, **options: str) -> tls.Files:
        """Issue a certificate for these names and return its files."""
        made = self._ca.issue_cert(*names)
        key = self.path / f"{names[0]}.key"
        chain = self.path / f"{names[0]}.pem"
        made.private_key_pem.write_to_path(str(key))
        chain.write_bytes(b"".join(part.bytes() for part in made.cert_chain_pems))
        return tls.Files(str(chain), str(key), self.file, **options)


@contextlib.contextmanager
def node(path: Path, files: tls.Files, **environment: str) -> Iterator[tuple[Process, int, int]]:
    """Run a single node and yield (process, plain port, TLS port)."""
    (encrypted,) = free_ports(1)
    section = {
        "port": encrypted, "cert_file": files.certificate, "key_file": files.key,
        "ca_cert_file": files.authority, "auth_clients": files.clients,
    }  # fmt: skip
    with Server(parent=path, settings={"tls": section}, environment=environment) as server:
        process = server.process()
        assert process is not None
        yield process, server.port, encrypted


class MountedSecret:
    """TLS files as Kubernetes mounts them: links into a folder whose link is swapped."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._version = 0
        path.mkdir(exist_ok=True)
        for name in ("tls.crt", "tls.key", "ca.crt"):
            (path / name).symlink_to(f"..data/{name}")
        self.files = tls.Files(*(str(path / name) for name in ("tls.crt", "tls.key", "ca.crt")))

    def renew(
        self,
        issuer: trustme.CA,
        *trusted: trustme.CA,
        host: str = "127.0.0.1",
        more_hosts: Sequence[str] = (),
        edit: Callable[[Path], None] | None = None,
        **options: Any,
    ) -> int:
        """Replace all files at once, and return the expiry of the new certificate.

        `edit` may change the file of the certificate before that.
        """
        self._version += 1
        folder = self.path / f"..{self._version}"
        folder.mkdir()
        end = datetime.now(UTC).replace(microsecond=0) + timedelta(days=90, seconds=self._version)
        options = {"not_after": end, **options}
        made = issuer.issue_cert(host, *more_hosts, **options)
        (folder / "tls.crt").write_bytes(b"".join(each.bytes() for each in made.cert_chain_pems))
        (folder / "tls.key").write_bytes(made.private_key_pem.bytes())
        (folder / "tls.key").chmod(0o600)
        (folder / "ca.crt").write_bytes(b"".join(each.cert_pem.bytes() for each in trusted or [issuer]))
        if edit is not None:
            edit(folder / "tls.crt")
        (self.path / "..new").symlink_to(folder.name)
        (self.path / "..new").replace(self.path / "..data")
        return int(options["not_after"].timestamp())


def for_servers_only(file: Path, authority: trustme.CA) -> None:
    """Replace a certificate by one that is not valid for clients, as public authorities issue them."""
    _restrict(file, authority, x509.ExtendedKeyUsageOID.SERVER_AUTH)


def for_clients_only(file: Path, authority: trustme.CA) -> None:
    _restrict(file, authority, x509.ExtendedKeyUsageOID.CLIENT_AUTH)


def _restrict(file: Path, authority: trustme.CA, usage: x509.ObjectIdentifier) -> None:
    old = x509.load_pem_x509_certificate(file.read_bytes())
    period = old.not_valid_before_utc, old.not_valid_after_utc
    builder = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), 1, *period)
    for each in old.extensions:
        is_usage = isinstance(each.value, x509.ExtendedKeyUsage)
        value = x509.ExtendedKeyUsage([usage]) if is_usage else each.value
        builder = builder.add_extension(value, each.critical)
    key: Any = serialization.load_pem_private_key(authority.private_key_pem.bytes(), None)
    file.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
