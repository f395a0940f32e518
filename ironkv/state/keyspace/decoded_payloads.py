"""Values that a dry run of RESTORE has decoded, kept so that the leader need not decode them again.

Most of the time of a RESTORE goes into decompressing and decoding its payload. The leader would do that
twice: in the dry run, and when it applies the entry. So the dry run leaves the value here. The draft has the
same object, but forks it before a later write, like any structure that it has not forked yet (`draft`, D1).
So the leader stores exactly what the followers decode.
"""

from typing import Final, NamedTuple

from ironkv.state.tables.encoding_limits import EncodingLimits
from ironkv.state.types.values import Value

DECODED_MAX: Final = 16 << 20
"""Maximum estimated bytes of the values that are kept for one entry. Further ones are decoded twice."""


class Decoding(NamedTuple):
    """All that decides which value a RESTORE stores."""

    payload: bytes
    feature_level: int
    limits: EncodingLimits


class DecodedPayloads:
    """The values for the next entry. The state machine drops those that the entry has not taken."""

    __slots__ = ("_bytes", "values")

    def __init__(self) -> None:
        self.values: dict[Decoding, Value] = {}
        self._bytes = 0

    def keep(self, decoding: Decoding, value: Value, size: int) -> None:
        """Keep a value of about `size` bytes, if it fits."""
        if not self.values:
            self._bytes = 0
        if self._bytes + size <= DECODED_MAX:
            self._bytes += size
            self.values[decoding] = value
