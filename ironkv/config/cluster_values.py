"""Values of the cluster's settings (`OF_CLUSTER`) as nodes send and log them, and a node's override of them.

A value is text in bytes: `4294967296`, `yes` or `allkeys-lru`. That of `server.requirepass` consists of the
hashes of the passwords, so that no password gets into the log.
"""

from collections.abc import Mapping
from hashlib import sha256
from typing import Final

from ironkv.config.directives import canonical
from ironkv.config.parameters import PARAMETERS, InvalidParameter
from ironkv.config.settings import OF_CLUSTER, ConfigError, Settings
from ironkv.resp.inline import split_words
from ironkv.resp.quoting import decode_text
from ironkv.system.cgroups import default_maxmemory

PASSWORD: Final = "server.requirepass"
MAXMEMORY: Final = "limits.maxmemory"
MAXCLIENTS: Final = "limits.maxclients"
EVENTS: Final = "server.notify_keyspace_events"
PROTECTED_MODE: Final = "server.protected_mode"
ADOPTED_FILE: Final = "adopted-settings"
"""File of a data directory that records with which of the cluster's values the node has run."""

type Values = dict[str, bytes]
"""Values by `section.key`."""


def encoded(settings: Mapping[str, object]) -> Values:
    """Return the values of those settings that belong to the cluster. A password may be a tuple of them."""
    return {key: _encoded(key, value) for key, value in settings.items() if key in OF_CLUSTER}


def _encoded(key: str, value: object) -> bytes:
    if key == PASSWORD:
        passwords = value if isinstance(value, tuple) else (value,)
        plain = (each.encode("utf-8", "surrogateescape") for each in passwords if each)
        return b" ".join(sha256(each).hexdigest().encode() for each in plain)
    if isinstance(value, bool):
        return b"yes" if value else b"no"
    return str(value).encode()


def decoded(key: str, value: bytes | None) -> object:
    """Return a value other than the password as `Settings` has it. None stands for this node's default."""
    default = Settings().value(key)
    if value is None:
        return default_maxmemory() if key == MAXMEMORY else default
    if isinstance(default, bool):
        return value == b"yes"
    return int(value) if isinstance(default, int) else value.decode()


def overrides(settings: Settings) -> Values:
    """Return the values of `--override`, such as `maxmemory 4gb maxclients 1000`.

    Raises ConfigError. The message repeats no unknown word, which may be a password.
    """
    place = f"node.override ({settings.sources.get('node.override', 'setting')})"
    words = split_words(settings.node.override.encode("utf-8", "surrogateescape"))
    if words is None or len(words) % 2:
        raise ConfigError(f"{place}: must be names and values as in CONFIG SET, such as `maxmemory 4gb`")
    changes: dict[str, object] = {}
    for number, (word, text) in enumerate(zip(words[::2], words[1::2], strict=True), 1):
        name = canonical(decode_text(word).lower())
        if name == "requirepass":
            changes[PASSWORD] = decode_text(text)
            continue
        parameter = PARAMETERS.get(name)
        if parameter is None:
            raise ConfigError(f"{place}: name {number} is no setting of the cluster; see docs/settings.md")
        if not parameter.belongs_to_cluster:
            raise ConfigError(f"{place}: {name} belongs to the node, so set it without an override")
        try:
            changes |= parameter.changes(decode_text(text), settings)
        except InvalidParameter as refused:
            raise ConfigError(f"{place}: {name}: {refused}") from None
    return encoded(changes)
