"""SHARDS ACCESS, which reports the security settings and ACL users of this node.

`ironkv shards` compares these reports between nodes, because moving keys to a shard with weaker settings
would expose them. The report contains no secrets, only hashes of them.
"""

from ironkv.config.access import access_settings
from ironkv.features.management.host_info import fingerprint
from ironkv.resp.replies import Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.commands.table import Args
from ironkv.system.user_input import read_utf8


class AccessReport(Feature):
    """The command SHARDS ACCESS. It also works in a cluster that is not a shard yet."""

    def __init__(self, server: Server, accounts: Accounts) -> None:
        super().__init__(server)
        self._accounts = accounts

    @serves("SHARDS|ACCESS")
    def shards_access(self, client: Client, args: Args) -> Reply:
        """Return the access settings, and a fingerprint of each user with the passwords valid here."""
        return {
            b"settings": {key.encode(): self._shown(key).encode() for key in access_settings(self.settings)},
            b"users": {user.name: fingerprint(user.image).encode() for user in self._accounts.everyone()},
            b"users-in-settings": sorted(self._accounts.of_file),
            b"requirepass-is-overridden": int(self._accounts.is_setting_overridden),
        }

    def _shown(self, key: str) -> str:
        """Return a security setting in a form that is equal on two nodes if they are equally protected.

        Free text may be a secret, so it is replaced by a hash. Ports and file paths may safely differ between
        nodes. So `tls.port` is replaced by whether TLS is required, and `tls.ca_cert_file` by a hash of the
        certificates in the file.
        """
        settings = self.settings
        value = settings.value(key)
        if key == "cluster.secret":  # it may come from cluster.secret_file
            return fingerprint(self.group.links.identity.saved_secret)
        if key == "cluster.previous_secret":
            return fingerprint(self.group.links.identity.previous_secret)
        if key == "tls.ca_cert_file":
            return _authorities(value)
        if key == "tls.port":
            return _encryption(value, settings.server.port)
        if isinstance(value, bool | int) or value in settings.choices(key):
            return str(value).lower()
        return fingerprint(str(value).encode("utf-8", "surrogateescape"))


def _encryption(tls_port: int, port: int) -> str:
    if not tls_port:
        return "no TLS"
    return "only TLS" if tls_port == port else "TLS beside a plain port"


def _authorities(path: str) -> str:
    """Return a fingerprint of the certificates in a PEM file, ignoring their order and any other text."""
    try:
        text = read_utf8(path) if path else b""
    except OSError:
        return "unreadable"
    blocks = {b"".join(each.partition(b"-----END")[0].split()) for each in text.split(b"-----BEGIN")[1:]}
    return fingerprint(b"".join(sorted(blocks)))
