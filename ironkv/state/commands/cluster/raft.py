"""Validates the arguments of the membership commands RAFT ADD, JOIN, PROMOTE, REMOVE and TRANSFER.

The node that receives such a command from a client validates it. If that node forwards the command, the
leader validates it again.
"""

import re
from ipaddress import IPv6Address
from typing import Final

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.table import Args

NAME: Final = rb"[A-Za-z0-9][A-Za-z0-9._-]{0,63}"
HOST_MAX: Final = 255
_LABELS: Final = re.compile(r"\w[\w.-]*", re.ASCII)
"""A host name, an IPv4 address or a network interface. Docker's names of containers may have underscores."""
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
    if not is_name_or_address(words[1]):
        raise CommandError("ERR host must be a name or an address")
    for port in words[2:4]:
        if not 1 <= integer(port) <= 65535:
            raise CommandError("ERR Invalid port")


def is_name_or_address(host: bytes) -> bool:
    """Return whether `host` is a host name or an IP address.

    A bad value must be rejected before it is logged, because every node would then pass it to the DNS
    resolver, show it to clients, and put it into commands that an operator copies. Hosts that are already in
    a log are not checked again.
    """
    try:
        text = host.decode()
        if ":" in text:
            return _LABELS.fullmatch(IPv6Address(text).scope_id or "none") is not None
        name = text.encode("idna").decode()
    except ValueError:
        return False
    return text.isprintable() and len(text) <= HOST_MAX and _LABELS.fullmatch(name) is not None
