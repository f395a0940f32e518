"""Certificates: changed files are loaded, invalid ones are not, and the expiry is known."""

import re
import ssl
import time
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import trustme

from ironkv.system import certificates, clock, tls
from ironkv.system.certificates import Certificates
from tests.support.certificates import MountedSecret, for_clients_only, for_servers_only


class Watched:
    """A server that counts the contexts that it gets."""

    def __init__(self, path: Path, names: Sequence[str] = ("node1", "127.0.0.1")) -> None:
        self.authority = trustme.CA()
        self.secret = MountedSecret(path)
        self.installed = 0
        self.first = self.secret.renew(self.authority)
        self.certificates = Certificates(lambda: self.secret.files, self._prepare, names=names)

    def _prepare(self, files: tls.Files) -> Callable[[], None]:
        tls.server_context(files)
        return self._install

    def _install(self) -> None:
        self.installed += 1

    def expiry_after(self, checks: int) -> int:
        for _ in range(checks):
            self.certificates.check(lambda action: action())
        return self.certificates.validity["certificate"].not_after


def test_files_behind_swapped_links_are_loaded_once_they_rest(tmp_path: Path) -> None:
    server = Watched(tmp_path)
    assert (server.expiry_after(3), server.installed) == (server.first, 0)
    second = server.secret.renew(server.authority)
    assert server.expiry_after(1) == server.first
    assert (server.expiry_after(30), server.installed) == (second, 1)


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("empty", "contains no certificate"), ("garbled", "tls.cert_file"), ("missing", "No such file"),
        ("other key", "tls.key_file"), ("expired", "is only valid from"), ("untrusted", "the issuer"),
        ("other name", "is not for node1 or 127.0.0.1"), ("other key of the issuer", "would reject"),
        ("servers only", "purpose"),
    ],
)  # fmt: skip
def test_invalid_files_keep_the_old_certificate(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, fault: str, reason: str
) -> None:
    server = Watched(tmp_path)
    secret = server.secret
    authority = server.authority
    if fault == "expired":
        secret.renew(authority, not_after=datetime.now(UTC) - timedelta(days=1))
    elif fault == "untrusted":
        secret.renew(trustme.CA(), authority)
    elif fault == "other name":
        secret.renew(authority, host="www.example")
    elif fault == "other key of the issuer":
        secret.renew(*(trustme.CA(organization_unit_name="the same") for _ in range(2)))
    elif fault == "servers only":
        for_servers_only(tmp_path / "tls.crt", authority)
    elif fault == "missing":
        (tmp_path / "..data" / "tls.crt").unlink()
    elif fault == "other key":
        (tmp_path / "tls.key").write_bytes(authority.private_key_pem.bytes())
    else:
        garbled = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"
        (tmp_path / "tls.crt").write_text(garbled if fault == "garbled" else "")
    assert (server.expiry_after(30), server.installed) == (server.first, 0)
    assert reason in server.certificates.error
    assert caplog.text.count("keeping the old certificates") == 1
    assert secret.renew(authority) == server.expiry_after(2)
    assert not server.certificates.error


def test_certificate_is_loaded_once_it_becomes_valid(tmp_path: Path) -> None:
    # OpenSSL has its own clock.
    server = Watched(tmp_path, names=())
    later = time.time() + 120
    second = server.secret.renew(server.authority, not_before=datetime.now(UTC) + timedelta(minutes=1))
    assert server.expiry_after(2) == server.first
    with clock.injected(clock.SYSTEM._replace(wall_s=lambda: later)):
        assert server.expiry_after(certificates.RETRY_CHECKS) == second


def test_node_that_its_peers_know_by_another_name_is_renewed(tmp_path: Path) -> None:
    server = Watched(tmp_path, names=("node1", "localhost"))
    assert server.secret.renew(server.authority) == server.expiry_after(2)


def test_authority_is_found_behind_an_intermediate_certificate(tmp_path: Path) -> None:
    server = Watched(tmp_path)
    second = server.secret.renew(server.authority.create_child_ca(), trustme.CA(), server.authority)
    assert server.expiry_after(2) == second
    assert server.certificates.validity["authority"].not_after == datetime(3000, 1, 1, tzinfo=UTC).timestamp()


def test_first_certificate_for_servers_only_is_reported_until_it_is_replaced(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    server = Watched(tmp_path)
    secret = server.secret
    for_servers_only(tmp_path / "tls.crt", server.authority)
    server.certificates = Certificates(lambda: secret.files, server._prepare, names=["127.0.0.1"])
    rejection = server.certificates.rejection
    assert rejection is not None
    assert rejection.is_certain
    assert "clientAuth, or set a second one in tls.client_cert_file" in caplog.text
    assert secret.renew(server.authority) == server.expiry_after(2)
    assert server.certificates.rejection is None
    for_servers_only(tmp_path / "tls.crt", server.authority)
    server.expiry_after(2)
    assert "purpose" in server.certificates.error, "the check applies again"


def test_node_with_another_name_still_refuses_a_certificate_that_cannot_work(tmp_path: Path) -> None:
    server = Watched(tmp_path, names=("node1", "localhost"))
    for_servers_only(tmp_path / "tls.crt", server.authority)
    server.expiry_after(2)
    assert "purpose" in server.certificates.error


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("none", ""),
        ("servers only", "tls.client_cert_file .*: .*purpose"),
        ("other name", "tls.client_cert_file .*: it is not for node1 or 127.0.0.1"),
        ("untrusted", "tls.client_cert_file .* must contain the issuer"),
        ("expired", "tls.client_cert_file .* is only valid from"),
    ],
)
def test_client_certificate_is_watched_and_checked(tmp_path: Path, fault: str, reason: str) -> None:
    server = Watched(tmp_path / "server")
    authority = server.authority
    client = MountedSecret(tmp_path / "client")
    path = Path(client.files.certificate)
    first = client.renew(authority)
    for_clients_only(path, authority)
    for_servers_only(Path(server.secret.files.certificate), authority)
    server.secret.files = server.secret.files._replace(
        client_certificate=str(path), client_key=client.files.key
    )
    server.expiry_after(2)
    assert server.certificates.validity["client_certificate"].not_after == first

    options: dict[str, Any] = {}
    if fault == "other name":
        options["host"] = "www.example"
    elif fault == "expired":
        options["not_after"] = datetime.now(UTC) - timedelta(days=1)
    second = client.renew(trustme.CA() if fault == "untrusted" else authority, **options)
    if fault == "servers only":
        for_servers_only(path, authority)
    server.expiry_after(2)
    assert re.search(reason or "^$", server.certificates.error)
    assert server.certificates.validity["client_certificate"].not_after == (first if reason else second)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (b"\x0c\x07trustme", b"\x14\x07tr\xfcstme"),  # Latin-1 in a T61String
        (b"\x0c\x07trustme", b"\x13\x07*rustme"),  # no character of a PrintableString
        (b"\x55\x1d\x13\x01\x01\xff", b"\x55\x1d\x13\x01\x01\x00"),  # `critical FALSE`
    ],
)
def test_certificate_that_only_openssl_accepts_is_renewed(tmp_path, caplog, old, new):
    def edit(file):
        der = ssl.PEM_cert_to_DER_cert(file.read_text())
        assert old in der
        file.write_text(ssl.DER_cert_to_PEM_cert(der.replace(old, new)))

    server = Watched(tmp_path, names=())
    authority = trustme.CA(organization_name="trustme")
    end = server.secret.renew(authority, edit=edit)
    server.certificates.reload()
    started = Certificates(lambda: server.secret.files, server._prepare)
    assert server.installed == 1
    for each in (server.certificates, started):
        assert each.validity["certificate"].not_after == end
    assert "cannot read when" not in caplog.text
