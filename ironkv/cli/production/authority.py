"""The certificate authority (CA) of a cluster, which issues the certificates of the nodes."""

import ipaddress
import secrets
from datetime import UTC, datetime, timedelta
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

AUTHORITY_LIFE: Final = timedelta(days=20 * 365)
CERTIFICATE_LIFE: Final = timedelta(days=2 * 365)
"""Validity of a node's certificate. Apple's systems reject one of more than 825 days."""
CLOCK_SKEW: Final = timedelta(days=1)
"""Time by which certificates are backdated, because a machine's clock may be behind this computer's."""


def create_authority() -> tuple[bytes, bytes]:
    """Return the private key and the certificate of a new CA, both in PEM format."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = _name(f"IronKV CA {secrets.token_hex(8)}")  # ca.pem may list two, whose names should differ
    usage = x509.KeyUsage(
        digital_signature=False, content_commitment=False, key_encipherment=False, data_encipherment=False,
        key_agreement=False, key_cert_sign=True, crl_sign=True, encipher_only=False, decipher_only=False,
    )  # fmt: skip
    certificate = (
        _begin(name, name, key, AUTHORITY_LIFE)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
        .sign(key, hashes.SHA256())
    )
    return _pem_of(key), certificate.public_bytes(serialization.Encoding.PEM)


class Authority:
    """A CA with its private key."""

    def __init__(self, key: bytes, trusted: bytes) -> None:
        """Load the CA from two files in PEM format. Raises ValueError.

        While a CA is being replaced, `trusted` has the certificates of both. `key` decides which one signs.
        """
        try:
            loaded = serialization.load_pem_private_key(key, None)
        except TypeError:
            raise ValueError("the key must not have a password") from None
        if not isinstance(loaded, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
            raise ValueError("the key must be an ECDSA or RSA key")
        self._key = loaded
        certificates = x509.load_pem_x509_certificates(trusted)
        matching = [each for each in certificates if each.public_key() == loaded.public_key()]
        if not matching:
            raise ValueError("the key does not belong to the certificate")
        self._certificate = max(matching, key=lambda each: each.not_valid_after_utc)
        self.valid_until = min(datetime.now(UTC) + CERTIFICATE_LIFE, self._certificate.not_valid_after_utc)
        """Time at which a certificate that is issued now stops working."""
        if self.valid_until < datetime.now(UTC):
            raise ValueError("the certificate has expired")

    def issue(self, host: str) -> bytes:
        """Return a new certificate for a machine, followed by its private key, in PEM format."""
        key = ec.generate_private_key(ec.SECP256R1())
        try:
            alternative: x509.GeneralName = x509.IPAddress(ipaddress.ip_address(host))
        except ValueError:
            alternative = x509.DNSName(host)
        # A node is also the client of the other nodes.
        usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
        certificate = (
            _begin(_name(host[:64]), self._certificate.subject, key, CERTIFICATE_LIFE)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.SubjectAlternativeName([alternative]), critical=False)
            .add_extension(usage, critical=False)
            .add_extension(self._identifier(), critical=False)  # Python 3.13 and newer require this one
            .sign(self._key, hashes.SHA256())
        )
        return certificate.public_bytes(serialization.Encoding.PEM) + _pem_of(key)

    def _identifier(self) -> x509.AuthorityKeyIdentifier:
        """Return the id by which OpenSSL finds this CA. Programs differ in how they derive it from a key."""
        try:
            own = self._certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
        except x509.ExtensionNotFound:
            return x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own.value)


def _begin(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, life: timedelta
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_SKEW)
        .not_valid_after(now + life)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _pem_of(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
