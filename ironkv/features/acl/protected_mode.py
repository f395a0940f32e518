"""Protected mode, as in Redis: without a password, the node serves only local clients."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Final

from ironkv.errors import LOADING
from ironkv.features.acl.authorization import Authorizer
from ironkv.server.client import Client
from ironkv.server.feature import Feature
from ironkv.server.server import Server

DENIED: Final = (
    b"-DENIED Redis is running in protected mode because protected mode is enabled and no password is set "
    b"for the default user. In this mode connections are only accepted from the loopback interface. If you "
    b"want to connect from external computers to Redis you may adopt one of the following solutions: 1) "
    b"Just disable protected mode sending the command 'CONFIG SET protected-mode no' from the loopback "
    b"interface by connecting to Redis from the same host the server is running, however MAKE SURE Redis "
    b"is not publicly accessible from internet if you do so. Use CONFIG REWRITE to make this change "
    b"permanent. 2) Alternatively you can just disable the protected mode by editing the Redis "
    b"configuration file, and setting the protected mode option to 'no', and then restarting the server. "
    b"3) If you started the server manually just for testing, restart it with the '--protected-mode no' "
    b"option. 4) Setup a an authentication password for the default user. NOTE: You only need to do one of "
    b"the above things in order for the server to start accepting connections from the outside.\r\n"
)


class ProtectedMode(Feature):
    """Rejects remote clients while the default user has no password."""

    def __init__(self, server: Server, authorizer: Authorizer) -> None:
        super().__init__(server)
        self._accounts = authorizer.accounts
        server.clients.connected.subscribe(self._on_connect)

    def _on_connect(self, client: Client) -> None:
        if self.settings.server.protected_mode and self._accounts.open and not _is_local(client.address):
            # If the node may not know the password yet, the client should retry.
            is_starting = self.group.loading or self.server.catch_up.may_lack_password
            client.close(LOADING.wire if is_starting else DENIED)


def _is_local(address: str) -> bool:
    host, _, port = address.rpartition(":")
    if port == "0":  # a Unix domain socket, or a peer that has already left
        return host != "?"
    ip = ip_address(host.strip("[]").partition("%")[0])
    return bool((getattr(ip, "ipv4_mapped", None) or ip).is_loopback)
