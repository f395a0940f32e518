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
    """Fields of one certificate. Names are in DER, and times are Unix times in seconds."""

    issuer: bytes
    subject: bytes
    not_before: int
    not_after: int


def parse(pem: bytes, *, is_bundle: bool = False) -> list[Certificate]:
    """Return the certificates of a file in their order. Raises ValueError.

    The library `cryptography` is stricter than OpenSSL. A bundle of authorities may have an old root that
    only OpenSSL accepts. With `is_bundle`, such a root is left out, so that it cannot block a renewal.
    """
    found = []
    for label, text in _PEM.findall(pem):
        der = base64.b64decode(text)
        if label == b"TRUSTED ":  # `openssl x509 -trustout` appends its settings to the certificate
            der = der[: 4 + int.from_bytes(der[2:4])]
        try:
            found.append(_certificate(der))
        except ValueError:
            if not is_bundle:
                raise
    return found


def _certificate(der: bytes) -> Certificate:
    from cryptography import x509  # a node without TLS saves the memory of this library

    # The library warns about details that OpenSSL accepts, such as the serial number 0 of Go Daddy's roots.
    warnings.filterwarnings("ignore", module=re.escape(__name__))
    try:
        loaded = x509.load_der_x509_certificate(der)
    except x509.InvalidVersion as error:
        raise ValueError(str(error)) from None
    return Certificate(
        loaded.issuer.public_bytes(),
        loaded.subject.public_bytes(),
        int(loaded.not_valid_before_utc.timestamp()),
        int(loaded.not_valid_after_utc.timestamp()),
    )
