"""Notices: the push messages that a node sends to a proxy between the replies on a connection.

The proxy needs these facts to decide whether it may send a request again. No client sees a notice.
"""

from __future__ import annotations

from typing import Final

BLOCKED_NOTICE: Final = b">1\r\n$7\r\nblocked\r\n"
"""The blocking command on this connection has begun to wait."""
FINAL_NOTICE: Final = b">1\r\n$5\r\nfinal\r\n"
"""The next reply is the result of a command, even if it reads like a refusal.

A script may return any error. Without the notice, the proxy would take `CLUSTERDOWN` for the node's own
words, hide it from the application, and run the script again.
"""
RETRY_CODES: Final = (
    "CLUSTERDOWN", "EXECABORT", "LOADING", "MOVED", "NOTLEADER", "READONLY", "REDIRECT", "TRYAGAIN",
    "UNBLOCKED", "UNKNOWN",
)  # fmt: skip
"""Codes of all errors after which a proxy may send a request again."""
STOP_NOTICE: Final = b">1\r\n$7\r\nstopped\r\n"
"""From a shard: no request on this connection that has no reply yet has run, or will run.

See `modules.shards.node.stopped_links`.
"""
