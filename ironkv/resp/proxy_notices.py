"""Notices: RESP3 push messages that a node sends to `ironkv proxy` between ordinary replies.

The notices tell the proxy whether it is safe to send a request again. The proxy does not pass them on to the
application.
"""

from typing import Final

BLOCKED_NOTICE: Final = b">1\r\n$7\r\nblocked\r\n"
"""The blocking command on this connection has begun to wait."""
FINAL_NOTICE: Final = b">1\r\n$5\r\nfinal\r\n"
"""The next reply is the result of a command that has run, even if it looks like a rejection.

A script may return any error, such as `CLUSTERDOWN`. Without the notice, the proxy would assume that the node
had rejected the request, and would run the script a second time.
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
END_OF_REQUESTS: Final = b"*1\r\n$4\r\nQUIT\r\n"
"""From a proxy, behind a command that has begun to block: the node acts as if it had read EOF.

This replaces a half-close, which is impossible with TLS.
"""
