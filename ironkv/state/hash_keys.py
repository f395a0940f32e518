"""Hash keys: how a number that a client chooses becomes a key of a dict or a set.

Python hashes bytes with SipHash and a secret of the process, but the hash of a number is the number modulo
2**61 - 1. So a client could choose numbers that collide. For example, all stream ids with the same value of
`8 * ms + sequence` have one hash, and adding 50,000 of them to a dict takes a minute on every replica.
Different hashes do not help either: a client can compute the positions that a lookup probes, and fill them.

So no table of the state has such a number as its key. It has the number's bytes instead.
`tests/state/test_hash_keys.py` searches the state for tables that break this rule.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

_INT64: Final = Struct("q")

hash_key: Final = _INT64.pack
"""Return the key for a signed 64-bit number. This is a function of C, because each SET with EX calls it."""


def number_of(key: bytes) -> int:
    """Return the number that `hash_key` has converted."""
    number: int = _INT64.unpack(key)[0]
    return number
