"""Changes of the passwords and the other secrets in the folder of `ironkv init`.

An operator edits `app.secret`, and the cluster adopts the new password when its nodes restart. The
application still has the old one at that time. So `init` compares the files with the bundles of its previous
run, and keeps an edited secret in a file such as `app.secret.old`. The bundles have both values until the
operator deletes that file. `init --remove` makes such an edit itself, of each secret that a machine has.

For those secrets, the file has the old value itself. The tools use that of `admin` as long as the file
exists. For the other users, the file has `#` and a hash.
"""

import contextlib
import re
import shlex
import tomllib
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import ErrorReply
from ironkv.admin.diagnosis.findings import Finding, fine, trouble, warning
from ironkv.cli import output
from ironkv.cli.failure import Refused
from ironkv.cli.pages import with_full_paths
from ironkv.cli.production import bundle
from ironkv.cli.production.inventory import ADMIN, ADMIN_SECRET, admin_password, read_secret, secret_in_shell
from ironkv.cli.production.node_file import IN_SETTINGS, SECRETS, USERS, password_hash
from ironkv.config.validation import Tree, value_at
from ironkv.system.file_status import exists

ALL_USERS: Final = (*USERS, "default")
ON_A_MACHINE: Final = (*IN_SETTINGS, ADMIN)
"""The secrets that the machine of a node has as plain text."""
GUIDE: Final = "docs/security.md#change-a-password-in-the-production-setup"
# `ironkv status` exits with 75 if all is well except that a process needs a restart. The login between the
# two rounds proves that the cluster has the new password of admin, before the old one is deleted.
_STEPS: Final = """
The bundles have both the old and the new value of {names}.
Install them and restart the nodes one at a time, so that the cluster accepts both:

  healthy() {{ ironkv status || [ $? = 75 ]; }}
  roll() {{ . {folder}/tools.env && healthy && for node in {hosts}; do
    {install} && ssh "root@$node" systemctl restart "ironkv@$node" || return
    until healthy; do sleep 1; done
  done; }}
  roll

Give the new values to the clients that use them, if there are any. Then revoke the old values:

  (IRONKV_PASSWORD="{login}"; healthy) &&
    rm {old} &&
    ironkv init --dir {folder} && roll"""


def last_bundle(folder: Path, hosts: Sequence[str]) -> dict[str, bytes]:
    """Return the files in a bundle from the previous run, or none if there is no bundle. Raises OSError."""
    for host in hosts:
        file = folder / bundle.file_name(host)
        # `init` is about to repair a missing or damaged bundle.
        with contextlib.suppress(FileNotFoundError, Refused), file.open("rb") as stream:
            return bundle.unpack(stream)
    return {}


def edits(installed: Mapping[str, bytes], secrets: Mapping[str, str]) -> dict[str, str]:
    """Return the old value of each secret that differs from that in a bundle's files, by name."""
    tree = tomllib.loads(installed[bundle.SETTINGS].decode())
    found = {name: str(value_at(tree, tuple(key.split(".")))) for name, (key, _) in IN_SETTINGS.items()}
    old = {name: value for name, value in found.items() if value != secrets[name]}
    for user, hashed in re.findall(r"^(\S+) on #(\w+)", tree["server"]["users"], re.MULTILINE):
        if user in USERS and hashed != password_hash(secrets[user]):
            old[user] = installed[ADMIN_SECRET].decode().strip() if user == ADMIN else f"#{hashed}"
    return old


def old_secrets(folder: Path, hosts: Sequence[str], secrets: Mapping[str, str], own: Tree) -> dict[str, str]:
    """Return the former secrets that must stay valid, by name. Raises Refused, OSError.

    `own` has the operator's settings, which may name a former value themselves.
    """
    last = last_bundle(folder, hosts)
    old = edits(last, secrets) if last else {}
    for name, (_, previous_key) in IN_SETTINGS.items():
        if value_at(own, tuple(previous_key.split("."))) is not None:
            old.pop(name, None)
    # After a second edit, the cluster still has the secret from before the first one.
    files = {name: folder / f"{name}.secret.old" for name in SECRETS}
    return old | {name: read_secret(file) for name, file in files.items() if exists(file)}


def as_files(secrets: Mapping[str, str], suffix: str = "") -> dict[str, bytes]:
    """Return a file `NAME.secret` for each secret, with `suffix` added to its name."""
    return {f"{name}.secret{suffix}": f"{value}\n".encode() for name, value in secrets.items()}


def print_unfinished_changes(folder: Path, hosts: Sequence[str], old: Collection[str]) -> None:
    """Print the commands that complete the change of the secrets with the names in `old`."""
    if not old:
        return
    names = [f"{name}.secret" for name in SECRETS if name in old]
    quoted = shlex.quote(str(folder))
    steps = _STEPS.format(
        names=", ".join(names),
        folder=quoted,
        hosts=" ".join(hosts),
        install=bundle.install_command(folder),
        login=secret_in_shell(f"cat {quoted}/{ADMIN_SECRET}"),
        old=" ".join(f"{quoted}/{name}.old" for name in names),
    )
    print(steps, flush=True)
    output.warn(f"the old value of {', '.join(names)} stays valid until you complete these steps")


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
    if exists(old):
        remedy = f"If the cluster has the password in {ADMIN_SECRET} already, delete {old}"
        return trouble("passwords", f"the cluster rejects the password in {old}. {remedy}")
    return trouble(
        "passwords",
        f"the cluster rejects the password in {folder / ADMIN_SECRET}. If you have edited that file, run "
        f"`ironkv init --dir {shlex.quote(str(folder))}`, which prints the steps that complete the change",
    )
