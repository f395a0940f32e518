"""Validates the arguments of the membership commands RAFT ADD, JOIN, PROMOTE, REMOVE and TRANSFER.

The node that receives such a command from a client validates it. If that node forwards the command, the
leader validates it again.
"""

from __future__ import annotations

import re
from typing import Final

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.table import Args

NAME: Final = rb"[A-Za-z0-9][A-Za-z0-9._-]{0,63}"
HOST_MAX: Final = 255
REQUESTS: Final = {
    b"ADD": (5, 6), b"JOIN": (5, 6), b"PROMOTE": (2, 2), b"REMOVE": (2, 2), b"TRANSFER": (1, 3),
}  # fmt: skip
"""Membership requests, with their minimum and maximum number of words."""
UNKNOWN_REQUEST: Final = "ERR this version does not know this membership request"


def check_request(words: Args) -> None:
    """Check a membership request of a client or of another node. Raises CommandError."""
    if not words or words[0] not in REQUESTS:
        raise CommandError(UNKNOWN_REQUEST)
    minimum, maximum = REQUESTS[words[0]]
    if not minimum <= len(words) <= maximum:
        raise CommandError(UNKNOWN_REQUEST)
    if words[0] in (b"ADD", b"JOIN"):
        _check_address(words[1:])
        if words[5:] and words[5].upper() != b"STANDBY":
            raise CommandSyntaxError


def _check_address(words: Args) -> None:
    """Check the id, host, port and cluster port of a new node. Raises CommandError."""
    if not re.fullmatch(NAME, words[0]):
        raise CommandError("ERR id must be 1 to 64 letters, digits, '.', '_' or '-', a letter or digit first")
    if not _may_be_host(words[1]):
        raise CommandError("ERR host must be a name or an address")
    for port in words[2:4]:
        if not 1 <= integer(port) <= 65535:
            raise CommandError("ERR Invalid port")


def _may_be_host(host: bytes) -> bool:
    """Return whether `host` is plausible as a host name or IP address.

    A bad value must be rejected before it is logged, because every node would then pass it to the DNS
    resolver and show it to clients.
    """
    try:
        text = host.decode()
        text.encode("idna")
    except UnicodeError:
        return False
    return text.isprintable() and 0 < len(text) <= HOST_MAX and " " not in text
