"""Passwords in the folder of `ironkv init` that differ from those of the cluster.

An operator who has leaked `app.secret` edits that file. But the cluster has stored its users at its first
start, and only ACL SETUSER changes them. So `init` compares the files with the bundles of its previous run.
For each edit, it writes a file such as `app.secret.old`, and prints the commands that complete the change.
The first of them tells the cluster the new password, and deletes that file.

`admin.secret.old` has the old password itself, which the tools and the bundles use as long as the file
exists. For the other users, the file has only a hash. The doctor does not rely on these files, but compares
the passwords with the cluster's.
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
from ironkv.admin.diagnosis.findings import Finding, advice, fine, trouble, warning
from ironkv.cli import output
from ironkv.cli.failure import Refused
from ironkv.cli.pages import with_full_paths
from ironkv.cli.production import bundle
from ironkv.cli.production.inventory import ADMIN, ADMIN_SECRET, admin_password, read_secret, secret_in_shell
from ironkv.cli.production.node_file import USERS, password_hash

ALL_USERS: Final = (*USERS, "default")
GUIDE: Final = "docs/guides/security.md#change-a-password-in-the-production-setup"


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
    hashes["default"] = password_hash(server["requirepass"])
    return {
        f"{user}.secret.old": installed[ADMIN_SECRET] if user == ADMIN else f"#{old}\n".encode()
        for user, old in hashes.items()
        if old != password_hash(passwords[user])
    }


def valid_hashes(folder: Path) -> dict[str, list[str]]:
    """Return the hashes of the passwords that the folder's cluster should accept, by user.

    While the cluster has not been told of an edit, clients still use the old password, so that one counts
    too. Raises Refused, OSError.
    """
    hashes = {}
    for user in ALL_USERS:
        hashes[user] = [password_hash(read_secret(folder / f"{user}.secret"))]
        if (file := folder / f"{user}.secret.old").exists():
            old = read_secret(file)
            hashes[user].append(password_hash(old) if user == ADMIN else old.removeprefix("#"))
    return hashes


def print_unfinished_changes(folder: Path, last: Mapping[str, bytes]) -> None:
    """Print the commands that tell the cluster of each edited password. `last` is from `last_bundle`."""
    edited = [user for user in ALL_USERS if (folder / f"{user}.secret.old").exists()]
    quoted = shlex.quote(str(folder))
    if last and ADMIN not in edited and last[ADMIN_SECRET].strip() != admin_password(folder).encode():
        print(f"\nThe bundles now have the new password of {ADMIN}. Install them, and remove the old one:\n")
        print(f"  . {quoted}/tools.env")
        print(f"  {_set_command(folder, ADMIN, 'resetpass')}")
    if not edited:
        return
    for user in edited:
        print(f"\n{user}.secret has changed. Add the new password to the cluster:\n")
        print(f"  . {quoted}/tools.env")
        print(f"  {_add_command(folder, user)}")
        if user == ADMIN:
            print("\nThen run `ironkv init` again, install the bundles, and remove the old password:\n")
            print(f"  . {quoted}/tools.env")
        else:
            print(f"\nThen restart all clients of {user} with the new password, and remove the old one:\n")
        print(f"  {_set_command(folder, user, 'resetpass')}")
    note = (
        "\nIf the cluster has the new password already, or is not installed yet, only delete the file "
        f"that ends in .old,\nand run `ironkv init` again. If the old password was stolen, see {GUIDE}."
    )
    print(with_full_paths(note), flush=True)
    output.warn(f"the old password of {' and '.join(edited)} stays valid until you run the commands above")


def _add_command(folder: Path, user: str) -> str:
    """Return the command after which the cluster accepts both passwords of a user."""
    old = f"{shlex.quote(str(folder / user))}.secret.old"
    # The first stored password of `default` replaces `requirepass`, so the old one must be stored with it.
    kept = [f"$(cat {old} 2>/dev/null)"] if user == "default" else []
    return f"{_set_command(folder, user, *kept)} && rm -f {old}"


def _set_command(folder: Path, user: str, *rules: str) -> str:
    """Return a command that gives a user the password in its file, without showing that password.

    If the file cannot be read, for example from another working directory, the command must do nothing.
    Otherwise anybody could log in with an empty password.
    """
    file = f"{shlex.quote(str(folder / user))}.secret"
    password = secret_in_shell(f"cat {file}")
    send = f"redis-cli -e -x ACL SETUSER {' '.join([user, *rules])}"
    return f"""grep -q '[[:graph:]]' {file} && printf '>%s' "{password}" | {send}"""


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
        text = (
            f"the cluster rejects the password in {file}, and accepts another one. If the file is outdated, "
            f"correct it. Otherwise load tools.env, and add its password with `{_add_command(folder, user)}`"
        )
        if user == "default":  # which has the password of Redis during a migration
            text += ". Run `ironkv init` first to keep the old one, and do neither during a migration"
        yield warning("passwords", text)
    elif len(accepted) > 1:
        clients = "clients and the installed bundles" if user == ADMIN else "clients"
        yield warning(
            "passwords",
            f"the cluster still accepts another password of {user} than that in {file}. Once all {clients} "
            f"have the new one, load tools.env, and run `{_set_command(folder, user, 'resetpass')}`",
        )
    elif (old := folder / f"{user}.secret.old").exists():
        yield advice("passwords", f"the change of {file} is complete: delete {old}")


def judge_rejection(folder: Path, access: Access) -> Finding | None:
    """Explain why the cluster has rejected `access`, or return None if that login is not the folder's."""
    if (access.user, access.password) != (ADMIN, admin_password(folder)):
        return None
    old = folder / f"{ADMIN_SECRET}.old"
    if old.exists():
        remedy = f"If the cluster has the password in {ADMIN_SECRET} already, delete {old}"
        return trouble("passwords", f"the cluster rejects the password in {old}. {remedy}")
    quoted = shlex.quote(str(folder))
    return trouble(
        "passwords",
        f"the cluster rejects the password in {folder / ADMIN_SECRET}. If you have edited that file, run "
        f"`ironkv init --dir {quoted}`, which prints the commands that complete the change. If you have "
        f"restored a backup, write the password of that time into {old} first, or repeat the restore with "
        f"`--passwords {quoted}`, which discards the writes since the restore",
    )
