"""Settings of a node in production: the operator's `settings.toml`, and what `ironkv init` adds to it."""

import hashlib
import re
from collections.abc import Mapping, Sequence
from typing import Final

from ironkv.cli.failure import WrongUsage
from ironkv.cli.production.inventory import AUTHORITY, DATA, INSTALLED, node_id
from ironkv.config.settings import ConfigError, Settings, validate
from ironkv.config.validation import Layer, Tree, merge, nest, value_at
from ironkv.resp.inline import split_words
from ironkv.resp.quoting import quoted
from ironkv.state.commands.acl.rules import without_passwords

OWN_SETTINGS: Final = "settings.toml"
CERTIFICATE: Final = "node.pem"
"""File with the node's certificate and its key. Being one file, the two are always replaced together."""

USERS: Final = {
    "admin": "~* &* +@all",
    # RQ and BullMQ send CLIENT LIST.
    "app": "~* &* +@all -@admin +client|list -flushall -flushdb -swapdb -function|flush",
    "backup": "+ironkv|backup +ironkv|records +ironkv|entries +raft|status +shards|status +info",
    # CONFIG GET would reveal `requirepass`.
    "monitor": "+ping +info +raft|members +shards|status",
}
"""ACL rules of the users. A change here narrows or widens their rights in every cluster that installs it."""
SECRETS: Final = ("cluster", "http", "default", *USERS)
"""Names of the secrets: that of the cluster, the HTTP token, and the passwords of the users."""
IN_SETTINGS: Final = {
    "cluster": ("cluster.secret", "cluster.previous_secret"),
    "http": ("http.token", "http.previous_token"),
    "default": ("server.requirepass", "server.previous_requirepass"),
}
"""The secrets that a node has as plain text, each with the settings for its new and its old value."""

SETTINGS_HEADING: Final = """\
# Your settings for all nodes. docs/settings.md lists the others that you can add.
# After a change, run `ironkv init` again, and install the new bundles.

"""
FIRST_SETTINGS: Final = f"""{SETTINGS_HEADING}\
[cluster]
name = "ironkv"
port = 7001  # replication

[server]
bind = "* -::*"
port = 7000  # clients and proxies

[http]
port = 8379  # metrics and the web console

[limits]
maxmemory = "1gb"
maxmemory_policy = "noeviction"  # for a cache, use "allkeys-lru"

[audit]
file = "audit.log"  # administrative commands and failed logins, in the data directory
"""
"""Content of `settings.toml` in a new folder."""

_is_bare = re.compile(rb"[!#-&(-~]+").fullmatch  # printable ASCII without quotes

_NEEDED: Final = ("server.bind", "server.port", "cluster.port", "http.port", "limits.maxmemory")
"""Settings whose defaults do not suit a machine that also runs a proxy and an application."""


def node_settings(
    own: Tree, host: str, hosts: Sequence[str], secrets: Mapping[str, str], old: Mapping[str, str]
) -> Tree:
    """Return all settings of the node on `host`, given the operator's `own`. Raises WrongUsage.

    `old` has the former secrets that are still to be valid, by name (`passwords`).

    Every node lists all machines, and none has `join`, so no bundle depends on one other machine.
    """
    given = checked(own, OWN_SETTINGS)
    for key in _NEEDED:
        if value_at(own, tuple(key.split("."))) is None or not given.value(key):
            raise WrongUsage(f"{OWN_SETTINGS} must set {key}, and not to 0")
    fixed = _fixed_settings(given, host, hosts, secrets, old)
    for key in (*fixed, "cluster.join", "cluster.secret_file"):
        if key != "server.users" and value_at(own, tuple(key.split("."))) is not None:
            raise WrongUsage(f"{OWN_SETTINGS} must not set {key}, which `ironkv init` decides")
    tree = nest({"http.bind": "::"})
    merge(tree, own)
    merge(tree, nest(fixed))
    tree["server"]["users"] = _with_own_users(tree["server"]["users"], given.server.users)
    return tree


def _with_own_users(fixed: str, own: str) -> str:
    """Add the operator's users. A line for one of `USERS` continues that user's rules."""
    lines = fixed.splitlines()
    for line in map(_with_hashes, own.splitlines()):
        name, *rules = line.split(maxsplit=1) or [""]
        if name in USERS:
            lines[[*USERS].index(name)] += "".join(f" {each}" for each in rules)
        elif name:
            lines.append(line)
    return "".join(f"{line}\n" for line in lines)


def _with_hashes(line: str) -> str:
    """Return a user's line with hashes for its passwords, so that no machine has them. Raises WrongUsage."""
    if line.lstrip().startswith("#"):
        return ""
    words = split_words(line.encode())
    if words is None:
        raise WrongUsage(f"{OWN_SETTINGS}: server.users has unbalanced quotes")
    words[1:] = without_passwords(words[1:])
    return " ".join(word.decode() if _is_bare(word) else quoted(word) for word in words)


def _own_users(users: str) -> str:
    """Return what `_with_own_users` has added."""
    own = []
    for line in users.splitlines():
        name = line.partition(" ")[0]
        if name not in USERS:
            own.append(line)
        elif added := line.partition(USERS[name])[2]:
            own.append(name + added)
    return "".join(f"{line}\n" for line in own)


def own_settings(tree: Tree, host: str, hosts: Sequence[str], secrets: Mapping[str, str]) -> Tree:
    """Return the operator's settings, given the result of `node_settings`. Raises WrongUsage."""
    fixed = _fixed_settings(checked(tree, host), host, hosts, secrets, old=secrets)
    sections = {
        name: {key: value for key, value in section.items() if f"{name}.{key}" not in fixed}
        for name, section in tree.items()
    }
    if users := _own_users(tree["server"]["users"]):
        sections["server"]["users"] = users
    return {name: section for name, section in sections.items() if section}


def _fixed_settings(
    given: Settings, host: str, hosts: Sequence[str], secrets: Mapping[str, str], old: Mapping[str, str]
) -> dict[str, object]:
    """Return the settings that `ironkv init` decides, by their dotted names. `given` has the ports."""
    port = given.server.port
    ports = {"port": port, "cluster_port": given.cluster.port, "http_port": given.http.port}
    # With only the hashes, a stolen settings file does not reveal the passwords.
    hashes = {name: f"#{password_hash(secrets[name])}" for name in USERS}
    for name in old.keys() & USERS.keys():
        hashes[name] += f" {old[name]}" if _is_hash(old[name]) else f" #{password_hash(old[name])}"
    users = [f"{name} on {hashes[name]} {rules}\n" for name, rules in USERS.items()]
    plain = {}
    for name, (key, previous_key) in IN_SETTINGS.items():
        plain[key] = secrets[name]
        if name in old and not _is_hash(old[name]):
            plain[previous_key] = old[name]
    return {
        **plain,
        "node.id": node_id(host),
        "node.data_dir": str(DATA / node_id(host)),
        "server.users": "".join(users),
        "cluster.enabled": True,
        "cluster.nodes": [{"id": node_id(each), "host": each, **ports} for each in hosts],
        "tls.port": port,  # the same as the client port, which then accepts only TLS
        "tls.cluster": True,
        "tls.auth_clients": "no",  # clients log in with a password
        "tls.cert_file": str(INSTALLED / CERTIFICATE),
        "tls.key_file": str(INSTALLED / CERTIFICATE),
        "tls.ca_cert_file": str(INSTALLED / AUTHORITY),
        "http.tls": True,
    }


def _is_hash(text: str) -> bool:
    return re.fullmatch("#[0-9a-f]{64}", text) is not None


def password_hash(password: str) -> str:
    """Return a password's hash in the form of ACL GETUSER."""
    return hashlib.sha256(password.encode()).hexdigest()


def checked(tree: Tree, source: str) -> Settings:
    """Return the settings in `tree`. Raises WrongUsage, whose message names the file `source`."""
    try:
        return validate(tree, [Layer(tree, {}, source)])
    except ConfigError as error:
        raise WrongUsage("; ".join(str(error).splitlines())) from None
