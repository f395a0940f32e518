"""Reads the validity period, the issuer and the subject of the certificates in a PEM file.

Python's `ssl` module only exposes these fields for the peer of a connection. This module does not verify
certificates.
"""

from __future__ import annotations

import base64
import re
import warnings
from typing import Final, NamedTuple

_PEM: Final = re.compile(rb"-----BEGIN (TRUSTED |X509 )?CERTIFICATE-----([^-]+)-----END")


class Certificate(NamedTuple):
    """Fields of one certificate. Names are in DER, or empty if unreadable. Times are in Unix seconds."""

    issuer: bytes
    subject: bytes
    not_before: int
    not_after: int


def parse(pem: bytes) -> list[Certificate | None]:
    """Return the certificates of a file in their order, with None for each one that cannot be read.

    The library `cryptography` is stricter than OpenSSL, so such a certificate may still work.
    """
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
    from cryptography import x509  # a node without TLS saves the memory of this library

    # The library warns about details that OpenSSL accepts, such as the serial number 0 of Go Daddy's roots.
    warnings.filterwarnings("ignore", module=re.escape(__name__))
    try:
        loaded = x509.load_der_x509_certificate(der)
    except x509.InvalidVersion as error:
        raise ValueError(str(error)) from None

    def name(field: str) -> bytes:
        try:
            return bytes(getattr(loaded, field).public_bytes())
        except ValueError:  # for example, `Müller` in a T61String, as older versions of OpenSSL write it
            return b""

    return Certificate(
        name("issuer"),
        name("subject"),
        int(loaded.not_valid_before_utc.timestamp()),
        int(loaded.not_valid_after_utc.timestamp()),
    )
