"""A former leader may finish the large replies to writes that it has begun to send to a proxy or follower.

Such a write is committed, and its reply may be too large for a session to store. The jobs of a large LPOP
then exist only in that reply. So the proxy or follower stays with the former leader for as long as bytes
arrive, or its own client is too slow to take them.
"""

from typing import Final

SILENT_MAX_S: Final = 3.0
"""Seconds without a further byte after which the former leader is left, because it may be frozen."""
