"""Changes of the passwords in the folder of `ironkv init`.

An operator edits `app.secret`, and the cluster adopts the new password when its nodes restart. The
application still has the old one at that time. So `init` compares the files with the bundles of its previous
run, and keeps an edited password in a file such as `app.secret.old`. The bundles have both passwords until
the operator deletes that file.

For `admin`, the file has the old password itself, which the tools use as long as the file exists. The same
holds for `default`, whose setting is no hash. For the other users, the file has `#` and a hash.
"""

from __future__ import annotations

import contextlib
import re
import shlex
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import ErrorReply
from ironkv.admin.diagnosis.findings import Finding, fine, trouble, warning
from ironkv.cli import output
from ironkv.cli.failure import Refused
from ironkv.cli.pages import with_full_paths
from ironkv.cli.production import bundle
from ironkv.cli.production.inventory import ADMIN, ADMIN_SECRET, admin_password, read_secret
from ironkv.cli.production.node_file import USERS, password_hash

ALL_USERS: Final = (*USERS, "default")
GUIDE: Final = "docs/security.md#change-a-password-in-the-production-setup"


def last_bundle(folder: Path, hosts: Sequence[str]) -> dict[str, bytes]:
    """Return the files in a bundle from the previous run, or none if there is no bundle. Raises OSError."""
    for host in hosts:
        file = folder / bundle.file_name(host)
        # `init` is about to repair a missing or damaged bundle.
        with contextlib.suppress(FileNotFoundError, Refused), file.open("rb") as stream:
            return bundle.unpack(stream)
    return {}


def edits_since_last_run(
    folder: Path, last: Mapping[str, bytes], passwords: Mapping[str, str]
) -> dict[str, bytes]:
    """Return the files `USER.secret.old` that the folder needs now. `last` is from `last_bundle`."""
    found = edits(last, passwords) if last else {}
    # After a second edit, the cluster still has the password from before the first one.
    return {name: content for name, content in found.items() if not (folder / name).exists()}


def edits(installed: Mapping[str, bytes], passwords: Mapping[str, str]) -> dict[str, bytes]:
    """Return a file `USER.secret.old` for each user whose password is not that in a bundle's files."""
    server = tomllib.loads(installed[bundle.SETTINGS].decode())["server"]
    hashes = dict(re.findall(r"^(\S+) on #(\w+)", server["users"], re.MULTILINE))
    kept = {user: f"#{old}\n".encode() for user, old in hashes.items()}
    kept |= {ADMIN: installed[ADMIN_SECRET], "default": f"{server['requirepass']}\n".encode()}
    hashes["default"] = password_hash(server["requirepass"])
    return {
        f"{user}.secret.old": kept[user]
        for user, old in hashes.items()
        if old != password_hash(passwords[user])
    }


def old_passwords(folder: Path) -> dict[str, str]:
    """Return the content of each file `USER.secret.old`, by user. Raises Refused, OSError."""
    files = {user: folder / f"{user}.secret.old" for user in ALL_USERS}
    return {user: read_secret(file) for user, file in files.items() if file.exists()}


def print_unfinished_changes(folder: Path) -> None:
    """Print the steps that complete the change of each edited password."""
    if edited := [*old_passwords(folder)]:
        files = shlex.join(str(folder / f"{user}.secret.old") for user in edited)
        note = (
            f"\nThe bundles have both the old and the new password of {' and '.join(edited)}. Install them, "
            f"restart the nodes one at a time,\nand give the clients the new password. Then run `rm {files}` "
            f"and `ironkv init`,\nand install and restart again. See {GUIDE}."
        )
        print(with_full_paths(note), flush=True)
        output.warn(f"the old password of {' and '.join(edited)} stays valid until you complete these steps")


def judge(folder: Path, access: Access) -> Iterator[Finding]:
    """Compare the folder's passwords with the cluster's, if `access` may. Raises Refused, OSError."""
    with access.connect() as client:
        replies = client.pipeline([["ACL", "GETUSER", user] for user in ALL_USERS])
    if any(isinstance(reply, ErrorReply) for reply in replies):
        return
    found: list[Finding] = []
    for user, reply in zip(ALL_USERS, replies, strict=True):
        if not isinstance(reply, list):
            continue  # the operator has deleted this user
        fields: dict[object, Any] = dict(zip(reply[::2], reply[1::2], strict=True))
        if "off" not in fields[b"flags"]:
            found += _differences(folder, user, {each.decode() for each in fields[b"passwords"]})
    yield from found or [fine("passwords", f"the cluster accepts only those in {folder}")]


def _differences(folder: Path, user: str, accepted: set[str]) -> Iterator[Finding]:
    """Report how the hashes that the cluster accepts for a user differ from the password in the folder."""
    file = folder / f"{user}.secret"
    if password_hash(read_secret(file)) not in accepted:
        problem = f"the cluster rejects the password in {file}, and accepts another one"
    elif len(accepted) > 1:
        problem = f"the cluster still accepts another password of {user} than that in {file}"
    else:
        return
    remedy = f"Complete the change of that password, or correct the file ({GUIDE})"
    if user == "default":
        remedy += ". During a migration, `default` rightly has the password of Redis"
    yield warning("passwords", with_full_paths(f"{problem}. {remedy}"))


def judge_rejection(folder: Path, access: Access) -> Finding | None:
    """Explain why the cluster has rejected `access`, or return None if that login is not the folder's."""
    if (access.user, access.password) != (ADMIN, admin_password(folder)):
        return None
    old = folder / f"{ADMIN_SECRET}.old"
    if old.exists():
        remedy = f"If the cluster has the password in {ADMIN_SECRET} already, delete {old}"
        return trouble("passwords", f"the cluster rejects the password in {old}. {remedy}")
    return trouble(
        "passwords",
        f"the cluster rejects the password in {folder / ADMIN_SECRET}. If you have edited that file, run "
        f"`ironkv init --dir {shlex.quote(str(folder))}`, which prints the steps that complete the change",
    )
