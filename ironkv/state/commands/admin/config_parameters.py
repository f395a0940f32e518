"""The table of all parameters that CONFIG GET and CONFIG SET know.

Most parameters map to a setting of the node, and come from `config.parameters`. This file adds three other
kinds:

    Threshold    an encoding limit, such as hash-max-listpack-entries, which is replicated to all nodes
    Password     `requirepass`, the password of the default user, which is replicated too
    Fixed        a value that IronKV cannot change, such as `appendonly yes`. CONFIG SET rejects others.
"""

from typing import TYPE_CHECKING, Final

from ironkv.config import parameters
from ironkv.config.parameters import (
    IMMUTABLE,
    Immutable,
    InvalidParameter,
    Parameter,
    bounded,
    parse_bytes,
    parse_integer,
)
from ironkv.state.commands.acl.rules import hashed
from ironkv.state.commands.admin.encoding_limits import SIZES, Size
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.tables import encoding_limits

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.state.commands.acl.users import Accounts


class Fixed(Parameter):
    """A parameter with the same value on every node, independent of the settings."""

    def __init__(self, value: str, *also: str) -> None:
        super().__init__(lambda settings: value)
        self._spellings = {value, *also}

    def must_be(self, text: str, settings: Settings) -> None:
        if text.lower() not in self._spellings:
            raise InvalidParameter(IMMUTABLE)


class Threshold(Parameter):
    """An encoding limit: replicated state, not a setting."""

    def __init__(self, size: Size) -> None:
        super().__init__(lambda settings: "")
        self.size = size
        self.default = str(getattr(encoding_limits.DEFAULT, size.field))

    def shown_in(self, keyspace: Keyspace) -> str:
        return str(getattr(keyspace.tables.encoding_limits, self.size.field))

    def parse(self, text: str) -> int:
        """Return the new value. Raises InvalidParameter."""
        number = parse_bytes(text) if self.size.in_bytes else parse_integer(text)
        return bounded(number, self.size.low, self.size.high)


class Password(Parameter):
    """The default user's password. It belongs to the cluster: CONFIG SET logs its hash."""

    def __init__(self) -> None:
        super().__init__(lambda settings: settings.server.requirepass)

    def shown_to(self, accounts: Accounts) -> str:
        return accounts.password_shown()

    def rule(self, text: str) -> list[bytes]:
        """Return the ACL SETUSER rules that set this password."""
        return [b"resetpass", b"#" + self.hash_of(text) if text else b"nopass"]

    def hash_of(self, text: str) -> bytes:
        return hashed(text.encode("utf-8", "surrogateescape"))


class HashedPassword(Password):
    """`requirepass` as a follower forwards it, because the connections between nodes may be unencrypted."""

    def hash_of(self, text: str) -> bytes:
        return text.encode("utf-8", "surrogateescape")


FIXED_VALUES: Final = {
    "acl-pubsub-default": "resetchannels",
    "activedefrag": "no",
    "enable-module-command": "no",
    "enable-protected-configs": "no",
    "io-threads": "1",
    "latency-tracking": "yes",
    "latency-tracking-info-percentiles": "50 99 99.9",
    "lazyfree-lazy-expire": "no",
    "lazyfree-lazy-server-del": "no",
    "lazyfree-lazy-user-del": "no",
    "lazyfree-lazy-user-flush": "yes",
    "masterauth": "",
    "masteruser": "",
    "replica-serve-stale-data": "no",
    "sanitize-dump-payload": "yes",
    "stop-writes-on-bgsave-error": "no",
    "syslog-enabled": "no",
}
"""Parameters that Redis can change, with the only value that IronKV has."""

OF_REDIS_CLUSTER: Final = {
    "cluster-allow-pubsubshard-when-down": "yes",
    "cluster-allow-reads-when-down": "no",
    "cluster-allow-replica-migration": "no",
    "cluster-announce-bus-port": "0",
    "cluster-announce-hostname": "",
    "cluster-announce-human-nodename": "",
    "cluster-compatibility-sample-ratio": "0",
    "cluster-config-file": "",
    "cluster-link-sendbuf-limit": "0",
    "cluster-migration-barrier": "1",
    "cluster-preferred-endpoint-type": "ip",
    "cluster-replica-no-failover": "no",
    "cluster-replica-validity-factor": "0",
    "cluster-require-full-coverage": "no",
    "cluster-slave-no-failover": "no",
    "cluster-slave-validity-factor": "0",
    "cluster-slot-stats-enabled": "no",
}
"""Parameters of Redis Cluster, with the value under which Redis behaves most like IronKV."""


def _announced(field: str, default: str) -> Parameter:
    """Return the parameter that shows a field of this node's entry in `cluster.nodes`."""

    def read(settings: Settings) -> str:
        entries = (entry for entry in settings.cluster.nodes if entry.id == settings.node.id)
        return str(getattr(next(entries, None), field, None) or default)

    return Parameter(read)


PARAMETERS: Final[dict[str, Parameter]] = {
    **{name: Threshold(size) for name, size in SIZES.items()},
    **{name: Fixed(value) for name, value in FIXED_VALUES.items()},
    "appendfsync": Fixed("always"),
    "appendonly": Fixed("yes"),
    "cluster-enabled": Immutable(lambda settings: "yes" if settings.redirects else "no"),
    **{name: Fixed(value) for name, value in OF_REDIS_CLUSTER.items()},
    "cluster-announce-ip": _announced("announce_host", ""),
    "cluster-announce-port": _announced("announce_port", "0"),
    "cluster-announce-tls-port": _announced("announce_tls_port", "0"),
    "cluster-node-timeout": Parameter(lambda settings: str(settings.raft.election_timeout_ms)),
    "cluster-port": Immutable(lambda settings: str(settings.cluster.port if settings.cluster.enabled else 0)),
    "daemonize": Immutable(lambda settings: "no"),
    "databases": Immutable(lambda settings: "1" if settings.redirects else "16"),
    "replica-read-only": Fixed("yes"),
    "replicaof": Immutable(lambda settings: ""),
    "requirepass": Password(),
    "save": Fixed(""),
    "cluster.secret": Parameter(lambda settings: "***" if settings.cluster.secret else ""),
    **parameters.PARAMETERS,
}
