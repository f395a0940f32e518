"""Membership requests: the checks of RAFT ADD, PROMOTE, REMOVE and TRANSFER, which the leader repeats."""

from __future__ import annotations

import re
from typing import Final

from ironkv.errors import CommandError, SyntaxFault
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.table import Args

NAME: Final = rb"[A-Za-z0-9][A-Za-z0-9._-]{0,63}"
HOST_MAX: Final = 255
REQUESTS: Final = {b"ADD": (5, 6), b"PROMOTE": (2, 2), b"REMOVE": (2, 2), b"TRANSFER": (1, 3)}
"""Membership requests, with their minimum and maximum number of words."""


def check_request(words: Args) -> None:
    """Check a membership request of a client or of another node. Raises CommandError."""
    minimum, maximum = REQUESTS.get(words[0] if words else b"", (0, -1))
    if not minimum <= len(words) <= maximum:
        raise CommandError("ERR this version does not know this membership request")
    if words[0] == b"ADD":
        _check_address(words[1:])
        if words[5:] and words[5].upper() != b"STANDBY":
            raise SyntaxFault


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
    """Return whether a host can be looked up. All nodes look it up, and clients get it."""
    try:
        text = host.decode()
        text.encode("idna")
    except UnicodeError:
        return False
    return text.isprintable() and 0 < len(text) <= HOST_MAX and " " not in text
