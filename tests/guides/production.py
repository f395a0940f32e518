"""The settings that `ironkv init` gives a node, for tests that run all nodes on one machine."""

import tomllib
from collections.abc import Mapping

import tomlkit

from ironkv.cli.production.node_file import FIRST_SETTINGS, node_settings

SECRETS = ("cluster", "http", "admin", "app", "backup", "monitor")
"""Names of the secrets: that of the cluster, the HTTP token, and the passwords of the four users."""


def settings_file(secrets: Mapping[str, str]) -> str:
    """Return the settings as TOML, without a node's id. `secrets` has a value for each name in `SECRETS`.

    The default user gets the password of `admin` instead of a random one. A caller replaces the hosts, the
    other ports and the paths of the certificates.
    """
    own = tomllib.loads(FIRST_SETTINGS)
    tree = node_settings(own, "node1", ["node1"], {**secrets, "default": secrets["admin"]}, old={})
    del tree["node"], tree["server"]["port"], tree["cluster"]["port"]
    return tomlkit.dumps(tree)
