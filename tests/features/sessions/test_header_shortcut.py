"""The shortcut for the header of a request group must do exactly what the request loop does with it."""

from collections.abc import Callable
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from tests.support.virtual_cluster import Client, Cluster, Maker

Chunks = Callable[[bytes, bytes], list[bytes]]
"""Returns the chunks that a client sends, given a valid header for lane 7 and number 12, and two INCRs."""

INCRS = 2 * encode(["INCR", "n"])


def replacing(old: bytes, new: bytes) -> Chunks:
    return lambda header, requests: [header.replace(old, new) + requests]


ORDINARY_PATH: dict[str, Chunks] = {
    "a length that is too short": replacing(b"$2\r\n12\r\n", b"$1\r\n12\r\n"),
    "a length that is too long": replacing(b"$2\r\n12\r\n", b"$3\r\n12\r\n"),
    "a length with a leading zero": replacing(b"$2\r\n12\r\n", b"$02\r\n12\r\n"),
    "a number with a leading zero": replacing(b"$2\r\n12\r\n", b"$3\r\n012\r\n"),
    "a negative lane": replacing(b"$1\r\n7\r\n", b"$2\r\n-7\r\n"),
    "a lane that is too high": replacing(b"$1\r\n7\r\n", b"$9\r\n777777777\r\n"),
    "a number above 64 bits": replacing(b"$2\r\n12\r\n", b"$20\r\n%b\r\n" % (b"9" * 20)),
    "the number 0": replacing(b"$2\r\n12\r\n", b"$1\r\n0\r\n"),
    "a further argument": replacing(b"*7\r\n", b"*8\r\n"),
    "lower case": replacing(b"SESSION-RUN", b"session-run"),
    "a header alone": lambda header, requests: [header, requests],
    "a split header": lambda header, requests: [header[:-3], header[-3:] + requests],
    "a header within a value": lambda header, requests: [
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n" % len(header + requests),
        header + requests + b"\r\n",
    ],
    "a header behind a blocked command": lambda header, requests: [
        encode(["BLPOP", "list", "0"]),
        header + requests,
    ],
    "a header that CLIENT REPLY skips": lambda header, requests: [
        encode(["CLIENT", "REPLY", "SKIP"]),
        header + requests,
    ],
    "a header of a subscriber": lambda header, requests: [encode(["SUBSCRIBE", "news"]), header + requests],
    "a header without a login": lambda header, requests: [
        encode(["CONFIG", "SET", "requirepass", "secret"]),
        encode(["RESET"]),
        header + requests,
    ],
}
SHORTCUT: dict[str, Chunks] = {
    "whole requests": lambda header, requests: [header + requests],
    "a split request": lambda header, requests: [header + requests[:5], requests[5:]],
    "a pipeline of one write": lambda header, requests: [header + 4 * requests],
    "a read in front": lambda header, requests: [header + encode(["GET", "n"]) + requests],
    "a malformed request": lambda header, requests: [header + requests + b"*1\r\n?"],
    "a header in a transaction": lambda header, requests: [encode(["MULTI"]), header + requests],
    "a restricted user": lambda header, requests: [
        encode(["ACL", "SETUSER", "default", "-@all", "+incr"]),
        header + requests,
    ],
}


def outcome(cluster: Cluster, chunks: Chunks, *, has_shortcut: bool) -> tuple[list[Any], bool]:
    """Return all that the chunks have caused, and whether the shortcut has run a header."""
    leader = cluster.boot().elect()
    [session] = leader.client().ask("IRONKV SESSION-OPEN")
    admin = leader.client()
    point = leader.server.loop.shortcut.run_header
    run_header = point.current
    sizes = [0]

    def watched(client: Any, data: bytes) -> int:
        sizes.append(run_header(client, data) if has_shortcut else 0)
        return sizes[-1]

    point.current = watched
    header = encode(["IRONKV", "SESSION-RUN", session, str(leader.core.term), "7", "12", "2"])
    client: Client = leader.client()
    statistics = leader.server.statistics
    for chunk in chunks(header, INCRS):
        client.raw(chunk)
        cluster.settle()
    seen = [client.take(), client.connection.closing, statistics.commands_processed, statistics.bytes_in]
    kept = admin.ask(f"IRONKV SESSION-RESUME {session.decode()} 7 12", "GET n")
    return [*seen, *kept], any(sizes)


@pytest.mark.sweep
@pytest.mark.parametrize("case", [*ORDINARY_PATH, *SHORTCUT])
def test_shortcut_does_what_the_loop_does(make_cluster: Maker, case: str) -> None:
    chunks = ORDINARY_PATH.get(case) or SHORTCUT[case]
    with_shortcut, was_taken = outcome(make_cluster(1), chunks, has_shortcut=True)
    without_shortcut, _ = outcome(make_cluster(1), chunks, has_shortcut=False)
    assert with_shortcut == without_shortcut
    assert was_taken == (case in SHORTCUT)
