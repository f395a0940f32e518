"""Reads the validity period, the issuer and the subject of the certificates in a PEM file.

Python's `ssl` module only exposes these fields for the peer of a connection, so this module parses them
itself (RFC 5280, section 4.1). It does not verify certificates.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final, NamedTuple

_PEM: Final = re.compile(rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----([^-]+)-----END")
_VERSION_TAG: Final = 0xA0
_UTC_TIME_TAG: Final = 0x17


class Certificate(NamedTuple):
    """Fields of one certificate. Names are in DER, and times are Unix times in seconds."""

    issuer: bytes
    subject: bytes
    not_before: int
    not_after: int


def parse(pem: bytes) -> list[Certificate]:
    """Return the certificates of a file in their order. Raises ValueError."""
    return [_certificate(base64.b64decode(text)) for text in _PEM.findall(pem)]


def _certificate(der: bytes) -> Certificate:
    (_, whole), *_ = _elements(der)
    (_, signed), *_ = _elements(whole)
    _, _, issuer, validity, subject, *_ = (body for tag, body in _elements(signed) if tag != _VERSION_TAG)
    not_before, not_after = (_time(*each) for each in _elements(validity))
    return Certificate(issuer, subject, not_before, not_after)


def _elements(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the content of each element of a DER sequence."""
    while der:
        tag, size = der[:2]
        start = 2
        if size & 0x80:
            start += size & 0x7F
            size = int.from_bytes(der[2:start])
        yield tag, der[start : start + size]
        der = der[start + size :]


def _time(tag: int, text: bytes) -> int:
    if tag == _UTC_TIME_TAG:
        text = (b"19" if text[:2] >= b"50" else b"20") + text
    return int(datetime.strptime(text.decode(), "%Y%m%d%H%M%SZ").replace(tzinfo=UTC).timestamp())
