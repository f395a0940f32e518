"""Protection against hash flooding: converts numbers that clients choose into safe keys for a dict or set.

Python hashes bytes with SipHash and a per-process secret, but the hash of a number is simply the number
modulo 2**61 - 1. So a client could choose numbers that collide. For example, all stream ids with the same
value of `8 * ms + sequence` have the same hash, and adding 50,000 of them to a dict takes a minute on every
replica. Even numbers with different hashes are unsafe, because a client can compute which positions of the
hash table a lookup probes, and fill them.

Therefore, no dict or set in the replicated state uses a number from a client as its key. It uses the number's
bytes instead. `tests/state/test_hash_keys.py` searches the state for violations of this rule.
"""

from struct import Struct
from typing import Final

_INT64: Final = Struct("q")

hash_key: Final = _INT64.pack
"""Return the bytes of a signed 64-bit number. This is a C function for speed: each SET with EX calls it."""


def number_of(key: bytes) -> int:
    """Return the number that `hash_key` has converted."""
    number: int = _INT64.unpack(key)[0]
    return number
