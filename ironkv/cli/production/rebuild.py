"""`ironkv init --from`: rebuilds a lost folder from a copy of one node's /etc/ironkv.

A machine has everything but the key of the certificate authority (CA) and three passwords. The rebuilt folder
gets a new CA, which `ca.pem` lists together with the old one. The operator supplies the passwords, because a
random one would look like the cluster's, and would not work.
"""

from pathlib import Path

import tomlkit

from ironkv import exit_status
from ironkv.cli.failure import Refused
from ironkv.cli.production import bundle, credentials, passwords
from ironkv.cli.production.authority import create_authority
from ironkv.cli.production.inventory import (
    ADMIN_SECRET,
    AUTHORITY,
    AUTHORITY_KEY,
    CREDENTIALS,
    INSTALLED,
    INVENTORY,
    LOST_FOLDER,
    PROXY_ONLY,
    Inventory,
    node_id,
    read_secret,
)
from ironkv.cli.production.node_file import (
    IN_SETTINGS,
    OWN_SETTINGS,
    SETTINGS_HEADING,
    USERS,
    checked,
    own_settings,
)
from ironkv.system.file_status import exists
from ironkv.system.user_input import parse_toml, read_utf8


def files_from(copy: Path) -> dict[str, bytes]:
    """Return the files from which `init` writes all others, the inventory last. Raises Refused, OSError."""
    inventory = Inventory.read(copy)
    if inventory is None or inventory.host in ("", PROXY_ONLY):
        raise Refused(
            f"{copy} is not a copy of {INSTALLED} from a machine with a node: see {LOST_FOLDER}",
            exit_status.NO_INPUT,
        )
    name = node_id(inventory.host)
    settings_file = copy / f"{name}.toml"
    text = read_utf8(settings_file)
    try:
        tree = parse_toml(text)
    except ValueError as error:
        raise Refused(f"{settings_file}: not valid TOML: {error}", exit_status.FATAL_ERROR) from None
    settings = checked(tree, str(settings_file))
    secrets = {each: str(settings.value(key)) for each, (key, _) in IN_SETTINGS.items()}
    secrets |= _given_passwords(copy)
    own = own_settings(tree, inventory.host, inventory.hosts, secrets)
    key, certificate = create_authority()
    installed = {bundle.SETTINGS: text, ADMIN_SECRET: read_utf8(copy / ADMIN_SECRET)}
    old = {each: str(value) for each, (_, key) in IN_SETTINGS.items() if (value := settings.value(key))}
    return {
        OWN_SETTINGS: (SETTINGS_HEADING + tomlkit.dumps(own)).encode(),
        CREDENTIALS: credentials.encode(credentials.from_file(copy / "generated" / f"{name}.env")),
        AUTHORITY_KEY: key,
        AUTHORITY: certificate + read_utf8(copy / AUTHORITY),
        **passwords.as_files(secrets),
        **passwords.as_files(old | passwords.edits(installed, secrets), ".old"),
        INVENTORY: inventory._replace(host="").encode(),
    }


def _given_passwords(copy: Path) -> dict[str, str]:
    """Return the passwords in the copy, all but one from the operator. Raises Refused, OSError."""
    files = {user: copy / f"{user}.secret" for user in USERS}
    missing = [file for file in files.values() if not exists(file)]
    if missing:
        raise Refused(
            "a machine has only the hashes of some passwords, so write them into "
            f"{', '.join(map(str, missing))}. If one is lost, choose a new one, as in "
            f"`openssl rand -hex 32 > {missing[-1]}`. `ironkv init` then prints how to give it to the "
            "cluster",
            exit_status.NO_INPUT,
        )
    return {user: read_secret(file) for user, file in files.items()}
