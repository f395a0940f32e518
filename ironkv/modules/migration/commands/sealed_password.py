"""Encrypts ("seals") the password of the Redis server being migrated, so that the Raft log can hold it.

The log and the snapshots are kept for a long time, and end up in backups, so they must not contain the plain
password. The key is derived from `cluster.secret`. Every node knows that secret, so a new leader can continue
the migration without asking the operator.

    tag       = HMAC of the password
    keystream = SHAKE-256 of an HMAC of the tag
    sealed    = tag, followed by password XOR keystream

As in SIV mode (RFC 5297), the tag serves as the nonce. It also shows whether decryption has used the right
secret.
"""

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
