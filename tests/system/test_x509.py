"""Certificates that OpenSSL accepts, but the library `cryptography` does not like."""

import base64
import ssl
from datetime import UTC, datetime

import pytest
import trustme

from ironkv.system import x509

END = datetime(2051, 2, 3, tzinfo=UTC)
VERSION_3 = b"\xa0\x03\x02\x01\x02"


def pem(der, label=b"CERTIFICATE"):
    return b"-----BEGIN %s-----\n%s-----END %s-----\n" % (label, base64.encodebytes(der), label)


@pytest.fixture(scope="module")
def der():
    made = trustme.CA().issue_cert("node1", not_before=datetime(2020, 1, 1, tzinfo=UTC), not_after=END)
    return ssl.PEM_cert_to_DER_cert(made.cert_chain_pems[0].bytes().decode())


def test_settings_of_a_trusted_certificate_are_ignored(der):
    trust = bytes.fromhex("300c300a06082b06010505070301")
    plain, trusted = x509.parse(pem(der) + pem(der + trust, b"TRUSTED CERTIFICATE"))
    assert plain == trusted
    assert plain.not_after == END.timestamp()


def test_root_with_a_negative_serial_number_does_not_spoil_a_bundle(der):
    serial = der.index(VERSION_3) + len(VERSION_3) + 2
    negative = der[:serial] + b"\x81" + der[serial + 1 :]
    assert x509.parse(pem(negative) + pem(der))[-1].not_after == END.timestamp()


def test_an_unreadable_certificate_hides_no_other(der):
    assert x509.parse(pem(der[:40]) + pem(der)) == [None, *x509.parse(pem(der))]


@pytest.mark.parametrize("name", ["short", 64 * "x"])
def test_all_fields_are_read_from_a_certificate_that_the_library_rejects(name):
    def both(blob):
        der = ssl.PEM_cert_to_DER_cert(blob.bytes().decode())
        return x509.parse(pem(der) + pem(der.replace(VERSION_3, VERSION_3[:-1] + b"\x07")))

    authority = trustme.CA(organization_name=name, organization_unit_name=name)
    issuers = both(authority.cert_pem)
    usual, unusual = both(authority.issue_cert("node1", not_after=END).cert_chain_pems[0])
    assert unusual[1:] == usual[1:]
    assert all(each.names_as_issuer(issuer) for each in (usual, unusual) for issuer in issuers)
    assert not unusual.names_as_issuer(unusual)
