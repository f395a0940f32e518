"""The settings file of docs/guides/production.md."""

from __future__ import annotations

import re
from collections.abc import Mapping

from tests.guides.sections import blocks_of

SECRETS = ("cluster", "http", "admin", "app", "backup", "monitor")
"""Names of the page's secrets: that of the cluster, the HTTP token, and the passwords of the four users."""


def settings_file(secrets: Mapping[str, str]) -> str:
    """Return the page's settings file as TOML text. `secrets` has a value for each name in `SECRETS`.

    The default user gets the password of `admin`, where the page has a random one. Hosts, ports and the paths
    of the certificates are those of the page, so a caller that runs all nodes on one machine replaces them.
    """
    (commands,) = blocks_of("production.md", "Write the settings")
    text = commands.removeprefix("cat > ironkv.toml <<EOF\n").removesuffix("EOF\n")
    text = text.replace("$(openssl rand -hex 32)", secrets["admin"])
    return re.sub(r"\$\(cat (\w+)\.secret\)", lambda found: secrets[found[1]], text)
