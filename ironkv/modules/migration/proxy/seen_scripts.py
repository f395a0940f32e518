"""Seen scripts: the relay loads its clients' scripts into the cluster before their connections move.

Redis does not replicate its script cache. A library that has sent a script once relies on it for as long as
the connection lasts: ioredis then sends only EVALSHA, and cannot recover from NOSCRIPT inside a transaction.

Neither can redis-py, which asks SCRIPT EXISTS before each transaction. The source has usually had the script
since before the relay began, and cannot show its text. So SCRIPT EXISTS denies the scripts that the relay has
not seen, and the library loads them again.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from typing import Final

from ironkv.proxy.connection_state import ConnectionState
from ironkv.proxy.link import LinkOwner, NodeAddress, NodeLink, ProxyNetwork, encode
from ironkv.proxy.requests import command_of
from ironkv.state.commands.table import TABLE, Args
from ironkv.state.commands.traits import OwnTrait

SCRIPTS_MAX: Final = 500
"""Number of scripts that are kept, the newest ones. Redis keeps as many of EVAL."""
BYTES_MAX: Final = 16 << 20
LOAD_S: Final = 2.0
"""Maximum seconds for which the connections wait for the scripts."""

HAS_SCRIPT_TEXT: Final = OwnTrait("has_script_text")
"""Whether the first argument of a command is the text of a script, which the server then keeps."""
_NAMES: Final = frozenset(
    name
    for name, command in TABLE.items()
    if any(HAS_SCRIPT_TEXT in each.own_traits for each in (command, *(command.subcommands or {}).values()))
)
"""First words of such requests."""


def _digest(body: bytes) -> bytes:
    return hashlib.sha1(body, usedforsecurity=False).hexdigest().encode()


class _ScriptLoad(LinkOwner):
    """Connection that loads the scripts of one login. After a failure, clients get NOSCRIPT."""

    def __init__(self, network: ProxyNetwork, leader: NodeAddress, login: bytes, bodies: list[bytes]) -> None:
        self.is_running = True
        self._link = NodeLink(network, leader, self)
        self._link.write(login + encode([*([b"SCRIPT", b"LOAD", body] for body in bodies), [b"QUIT"]]))
        network.call_later(LOAD_S, lambda: self.on_lost(None))

    def on_lost(self, error: Exception | None) -> None:
        self.is_running = False
        self._link.abort()


class SeenScripts:
    """Scripts that the clients of one proxy have sent to the source."""

    def __init__(self) -> None:
        self._logins: dict[bytes, bytes] = {}
        """Encoded AUTH request of each script's last sender, by the script's text. The proxy has no login."""
        self._digests: set[bytes] = set()
        """Names of the same scripts, as EVALSHA takes them."""
        self._bytes = 0
        self._loads: list[_ScriptLoad] = []

    @property
    def is_loading(self) -> bool:
        return any(each.is_running for each in self._loads)

    def prepare(self, group: list[Args], sender: ConnectionState) -> None:
        """Remember the scripts in a group for the source, and let its SCRIPT EXISTS find no unseen ones."""
        for at, args in enumerate(group):
            if args[0] not in _NAMES or not sender.is_logged_in:
                continue
            command = command_of(args)
            if command is None:
                continue
            if HAS_SCRIPT_TEXT in command.own_traits:
                self._add(args[2] if "|" in command.name else args[1], sender)
            elif command.name == "SCRIPT|EXISTS":
                group[at] = args[:2] + [each if each.lower() in self._digests else b"" for each in args[2:]]

    def _add(self, body: bytes, sender: ConnectionState) -> None:
        if self._logins.pop(body, None) is None:
            self._bytes += len(body)
            self._digests.add(_digest(body))
        self._logins[body] = encode(sender.login())
        while len(self._logins) > SCRIPTS_MAX or self._bytes > BYTES_MAX:
            oldest = next(iter(self._logins))
            del self._logins[oldest]
            self._bytes -= len(oldest)
            self._digests.discard(_digest(oldest))

    def load(self, network: ProxyNetwork, leader: NodeAddress) -> None:
        """Begin to load the scripts into the cluster, and forget them."""
        by_login = defaultdict(list)
        for body, login in self._logins.items():
            by_login[login].append(body)
        self._loads = [_ScriptLoad(network, leader, login, bodies) for login, bodies in by_login.items()]
        self._logins.clear()
        self._digests.clear()
        self._bytes = 0
