"""The commands and the settings file of docs/guides/production.md."""

from __future__ import annotations

import re
from collections.abc import Mapping

from tests.guides.sections import sections_of

SECRETS = ("cluster", "http", "admin", "app", "backup", "monitor")
"""Names of the page's secrets: that of the cluster, the HTTP token, and the passwords of the four users."""


def blocks_of(heading: str, page: str = "production.md") -> list[str]:
    """Return the code blocks below a heading, in the order of the page."""
    return re.findall(r"^```\w+\n(.*?)^```", sections_of(page)[heading], re.MULTILINE | re.DOTALL)


def settings_file(secrets: Mapping[str, str]) -> str:
    """Return the page's settings file as TOML text. `secrets` has a value for each name in `SECRETS`.

    The secret `admin` is the password of the default user. Hosts, ports and the paths of the certificates are
    those of the page, so a caller that runs all nodes on one machine replaces them.
    """
    (commands,) = blocks_of("Write the settings")
    text = commands.removeprefix("cat > ironkv.toml <<EOF\n").removesuffix("EOF\n")
    return re.sub(r"\$\(cat (\w+)\.secret\)", lambda found: secrets[found[1]], text)
