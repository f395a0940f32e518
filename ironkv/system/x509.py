"""Reads the validity period, the issuer and the subject of the certificates in a PEM file.

Python's `ssl` module only exposes these fields for the peer of a connection. This module does not verify
certificates.
"""

import base64
import re
import warnings
from datetime import UTC, datetime
from typing import Final, NamedTuple

lazy from cryptography import x509  # a node without TLS saves the memory of this library

_PEM: Final = re.compile(rb"-----BEGIN (TRUSTED |X509 )?CERTIFICATE-----([^-]+)-----END")
_VALIDITY: Final = re.compile(rb"\x30[\x1e\x20\x22]" + 2 * rb"(?:\x17\x0d|\x18\x0f)(\d{12}|\d{14})Z")
"""The validity period in DER: a sequence of two times, whose years have two or four digits (RFC 5280)."""


class Certificate(NamedTuple):
    """Fields of one certificate. Names are in DER, and times are in Unix seconds."""

    issuer: bytes
    """Bytes that end with the name of the issuer."""
    subject: bytes
    not_before: int
    not_after: int

    def names_as_issuer(self, other: Certificate) -> bool:
        return self.issuer.endswith(other.subject)


def parse(pem: bytes) -> list[Certificate | None]:
    """Return the certificates of a file in their order, with None for each one that cannot be read."""
    found: list[Certificate | None] = []
    for label, text in _PEM.findall(pem):
        try:
            der = base64.b64decode(text)
            if label == b"TRUSTED ":  # `openssl x509 -trustout` appends its settings to the certificate
                der = der[: 4 + int.from_bytes(der[2:4])]
            found.append(_certificate(der))
        except ValueError:
            found.append(None)
    return found


def _certificate(der: bytes) -> Certificate:
    # The library warns about details that OpenSSL accepts, such as the serial number 0 of Go Daddy's roots.
    warnings.filterwarnings("ignore", module=re.escape(__name__))
    try:
        loaded = x509.load_der_x509_certificate(der)
        return Certificate(
            loaded.issuer.public_bytes(),
            loaded.subject.public_bytes(),
            int(loaded.not_valid_before_utc.timestamp()),
            int(loaded.not_valid_after_utc.timestamp()),
        )
    except ValueError, x509.InvalidVersion:
        return _around_validity(der)


def _around_validity(der: bytes) -> Certificate:
    """Read a certificate that `cryptography` rejects, but OpenSSL may serve. Raises ValueError.

    Older authorities write, for example, `*` in a PrintableString, or `Müller` in a T61String. The validity
    period is easy to find, and lies between the issuer and the subject.
    """
    if (found := _VALIDITY.search(der)) is None or len(rest := der[found.end() :]) < 2:
        raise ValueError("no validity period")
    digits = max(rest[1] - 0x80, 0)  # of a length above 127
    subject = rest[: 2 + digits + (int.from_bytes(rest[2 : 2 + digits]) or rest[1])]
    return Certificate(der[: found.start()], subject, _time(found[1].decode()), _time(found[2].decode()))


def _time(digits: str) -> int:
    if len(digits) == 12:
        digits = ("19" if digits >= "50" else "20") + digits
    return int(datetime.strptime(digits, "%Y%m%d%H%M%S").replace(tzinfo=UTC).timestamp())
