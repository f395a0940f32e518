"""Sealed password: the password of a migration's source, encrypted with `cluster.secret` for the log.

The log and snapshots are kept for long, and backups contain them. Every member can open the seal, so the next
leader can continue the migration without an operator.

    seal = tag, password XOR keystream    tag = HMAC of the password    keystream = SHAKE-256 of a key and tag

The tag takes the place of a random number, as in SIV mode (RFC 5297), and shows whether the secret is right.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Iterable
from operator import xor
from typing import Final

_TAG_SIZE: Final = 32


def seal(password: bytes, secret: bytes) -> bytes:
    """Return the sealed password as text."""
    tag = _tag(password, secret)
    return (tag + _encrypted(password, tag, secret)).hex().encode()


def unseal(sealed: str, secrets: Iterable[bytes]) -> str:
    """Return the password. Raises ValueError if it was sealed with none of these secrets."""
    data = bytes.fromhex(sealed)
    tag = data[:_TAG_SIZE]
    for secret in secrets:
        password = _encrypted(data[_TAG_SIZE:], tag, secret)
        if hmac.compare_digest(tag, _tag(password, secret)):
            return password.decode()
    raise ValueError("cluster.secret has changed")


def _tag(password: bytes, secret: bytes) -> bytes:
    return hmac.digest(secret, b"ironkv sealed password" + password, "sha256")


def _encrypted(text: bytes, tag: bytes, secret: bytes) -> bytes:
    """Encrypt or decrypt a text."""
    key = hmac.digest(secret, b"ironkv keystream" + tag, "sha256")
    return bytes(map(xor, text, hashlib.shake_256(key).digest(len(text))))
