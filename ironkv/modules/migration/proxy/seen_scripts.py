"""Copies the Lua scripts of a proxy's clients to IronKV, before a migration moves their connections there.

Redis does not replicate its script cache. But a client library that has sent a script once assumes that it
stays cached for as long as the connection lasts. ioredis then sends only EVALSHA, and cannot recover from
NOSCRIPT inside a transaction. Neither can redis-py, which checks with SCRIPT EXISTS before each transaction.
So while the proxy relays requests to Redis, it remembers the scripts that it sees.

Usually a script was loaded into Redis before the proxy was started. The proxy has then never seen the
script's text, and no Redis command returns it. So the proxy makes SCRIPT EXISTS report every script that it
has not seen as missing. The library then loads the script again, through the proxy.
"""

import hashlib
from typing import Final

from ironkv.proxy.client.connection_state import ConnectionState
from ironkv.proxy.client.link_setup import is_passing
from ironkv.proxy.cluster.link import LinkOwner, NodeAddress, NodeLink, ProxyNetwork, encode
from ironkv.proxy.requests import command_of
from ironkv.state.commands.table import TABLE, Args
from ironkv.state.commands.traits import OwnTrait

SCRIPTS_MAX: Final = 500
"""Number of scripts that are kept, the newest ones. Redis keeps as many of EVAL."""
BYTES_MAX: Final = 16 << 20
LOAD_S: Final = 5.0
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
    """Attempts to load the scripts of one login. If they are refused for good, clients get NOSCRIPT."""

    def __init__(self, network: ProxyNetwork, requests: list[Args]) -> None:
        self._network = network
        self.requests = requests
        """AUTH and SCRIPT LOAD; empty after the last attempt."""
        self._link: NodeLink | None = None
        self._leader: NodeAddress | None = None
        """The node at the other end of `_link`."""
        self._owed = 0
        network.call_later(LOAD_S, self._end)

    def try_at(self, leader: NodeAddress) -> None:
        if not self.requests or leader == self._leader:
            return
        self._disconnect()
        self._leader = leader
        self._owed = len(self.requests)
        self._link = NodeLink(self._network, leader, self)
        self._link.write(encode(self.requests))

    def on_reply(self, wire: bytes) -> None:
        self._owed -= 1
        if is_passing(wire):
            self._disconnect()
        elif not self._owed or wire.startswith(b"-WRONGPASS"):
            self._end()

    def on_lost(self, error: Exception | None) -> None:
        self._disconnect()

    def _disconnect(self) -> None:
        if self._link is not None:
            self._link.abort()
        self._link = None
        self._leader = None

    def _end(self) -> None:
        self.requests = []
        self._disconnect()


class SeenScripts:
    """Scripts that the clients of one proxy have sent to the source."""

    def __init__(self) -> None:
        self._logins: dict[bytes, list[Args]] = {}
        """AUTH request of each script's last sender, by the script's text. The proxy has no login."""
        self._digests: set[bytes] = set()
        """Names of the same scripts, as EVALSHA takes them."""
        self._bytes = 0
        self._loads: list[_ScriptLoad] = []

    @property
    def is_loading(self) -> bool:
        return any(each.requests for each in self._loads)

    def prepare(self, group: list[Args], sender: ConnectionState) -> None:
        """Remember the scripts in a request group, and make SCRIPT EXISTS report unseen ones as missing."""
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
        self._logins[body] = sender.login()
        while len(self._logins) > SCRIPTS_MAX or self._bytes > BYTES_MAX:
            oldest = next(iter(self._logins))
            del self._logins[oldest]
            self._bytes -= len(oldest)
            self._digests.discard(_digest(oldest))

    def load(self, network: ProxyNetwork, leader: NodeAddress) -> None:
        """Begin to load the scripts into the cluster, or repeat the attempts that have failed."""
        by_login: dict[bytes, list[Args]] = {}
        for body, login in self._logins.items():
            by_login.setdefault(encode(login), [*login]).append([b"SCRIPT", b"LOAD", body])
        self._loads += [_ScriptLoad(network, requests) for requests in by_login.values()]
        for each in self._loads:
            each.try_at(leader)
        self._logins.clear()
        self._digests.clear()
        self._bytes = 0
