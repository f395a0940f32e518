"""Protected mode, as in Redis: without a password, the node serves only local clients.

`server.protected_mode` can turn this off, and the container image does so. But whoever runs `docker run -e
IRONKV_PASSWORD=…` believes that the node has a password, although that variable only holds the password with
which the tools log in. So while the variable is set, the mode applies whatever the setting says.
"""

import logging
from ipaddress import ip_address
from typing import Final

from ironkv.errors import LOADING
from ironkv.features.acl.authorization import Authorizer
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server

log = logging.getLogger(__name__)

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
WRONG_VARIABLE: Final = (
    "this node has no password, so it serves only clients on its own machine. IRONKV_PASSWORD is set, but "
    "that is only the password with which the tools log in. To give the node a password, set "
    "IRONKV_SERVER_REQUIREPASS or server.requirepass"
)


class ProtectedMode(Feature):
    """Rejects remote clients while the default user has no password."""

    def __init__(self, server: Server, authorizer: Authorizer) -> None:
        super().__init__(server)
        self._accounts = authorizer.accounts
        server.clients.connected.subscribe(self._on_connect)
        self._has_warned = False
        self.group.cron.every(1.0, self._warn_of_variable)

    @property
    def _may_lack_password(self) -> bool:
        """Whether the cluster may have a password that this node does not know yet."""
        return self.group.loading or self.server.catch_up.may_lack_password

    def _warn_of_variable(self) -> None:
        if self._has_warned or not self.settings.has_password_variable:
            return
        if self._accounts.open and not self._may_lack_password:
            self._has_warned = True
            log.warning(WRONG_VARIABLE)

    def _on_connect(self, client: Client) -> None:
        is_protected = self.settings.server.protected_mode or self.settings.has_password_variable
        if not (is_protected and self._accounts.open) or _is_local(client.address):
            return
        if self._may_lack_password:
            client.close(LOADING.wire)  # the client should retry
        elif self.settings.has_password_variable:
            client.close(f"-DENIED {WRONG_VARIABLE}\r\n".encode())
        else:
            client.close(DENIED)

    @reports("host")
    def _info(self) -> Fields:
        if self.settings.has_password_variable:
            yield "host_password_variable", 1


def _is_local(address: str) -> bool:
    host, _, port = address.rpartition(":")
    if port == "0":  # a Unix domain socket, or a peer that has already left
        return host != "?"
    ip = ip_address(host.strip("[]").partition("%")[0])
    return bool((getattr(ip, "ipv4_mapped", None) or ip).is_loopback)
