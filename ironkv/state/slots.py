"""Hash slots: map a key to one of 16,384 slots.

https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/#key-distribution-model
"""

from binascii import crc_hqx
from typing import Final

SLOTS: Final = 16_384
BRACE: Final = ord("{")
"""The brace that opens a hash tag, as a number. `b"{" in key` is slower, as it raises internally."""


def hash_tag(key: bytes) -> bytes:
    """Return the text between the first `{` and the next `}`. If that is empty, the key has no hash tag."""
    tag, end, _ = key.partition(b"{")[2].partition(b"}")
    return tag if end else b""


def slot_of(key: bytes) -> int:
    """Return CRC16/XMODEM of the key, or of its hash tag: the text between the first `{` and the next `}`."""
    if BRACE in key:  # as `hash_tag`, without a call
        tag, end, _ = key.partition(b"{")[2].partition(b"}")
        if tag and end:
            key = tag
    return crc_hqx(key, 0) & 0x3FFF
