"""ACL commands: change and inspect users. A change of users is a write.

`rules` parses ACL rules, `permissions` checks requests, and `users` checks passwords.
"""

from __future__ import annotations

import secrets
from typing import Any, Final

from ironkv.commands.acl.permissions import permissions_of
from ironkv.commands.acl.rules import changed, merged, without_passwords
from ironkv.commands.arguments import integer
from ironkv.commands.containers import container, wrong_subcommand
from ironkv.commands.session import Session
from ironkv.commands.table import CATEGORIES, Args, Command, Route, command, commands, find
from ironkv.errors import CommandError
from ironkv.keyspace.keyspace import Database
from ironkv.keyspace.users import DEFAULT_NAME, DEFAULT_USER, Selector, User
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, Members, Reply, Status

GENPASS_MAX: Final = 4096
LOG_SHOWN: Final = 10
NO_FILE: Final = (
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL "
    "SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in "
    "order to store users in the Redis configuration."
)


container(
    "ACL",
    """
CAT [<category>]
    List all commands that belong to <category>, or all command categories
    when no category is specified.
DELUSER <username> [<username> ...]
    Delete a list of users.
DRYRUN <username> <command> [<arg> ...]
    Returns whether the user can execute the given command without executing the command.
GETUSER <username>
    Get the user's details.
GENPASS [<bits>]
    Generate a secure 256-bit user password. The optional `bits` argument can
    be used to specify a different size.
LIST
    Show users details in config file format.
LOAD
    Reload users from the ACL file.
LOG [<count> | RESET]
    Show the ACL log entries.
SAVE
    Save the current config to the ACL file.
SETUSER <username> <attribute> [<attribute> ...]
    Create or modify a user with the specified attributes.
USERS
    List all the registered usernames.
WHOAMI
    Return the current connection username.
""",
    traits="+during_migration",
    secrets_from=2,
)


# -- changing users


def check_setuser(args: Args) -> None:
    """Check an ACL SETUSER, and replace passwords in `args` by their hashes. Raises CommandError.

    The log is kept for long, and other nodes read it, so it must not hold passwords.
    """
    if any(byte in b"\t\n\v\f\r \0" for byte in args[2]):
        raise CommandError("ERR Usernames can't contain spaces or null characters")
    args[3:] = without_passwords(merged(args[3:]))


@command(
    "ACL|SETUSER",
    -3,
    Route.WRITE,
    "admin noscript loading stale +heavy +changes_users +has_password",
    check=check_setuser,
)
def acl_setuser(db: Database, args: Args, now_ms: int) -> Reply:
    """ACL SETUSER username [rule [rule ...]]."""
    keyspace, name = db.keyspace, args[2]
    known = keyspace.users.get(name, DEFAULT_USER if name == DEFAULT_NAME else User(name))
    keyspace.users[name] = changed(known, args[3:])
    keyspace.notify_users()
    return OK


def check_deluser(args: Args) -> None:
    """Reject the deletion of the default user. Raises CommandError."""
    if DEFAULT_NAME in args[2:]:
        raise CommandError("ERR The 'default' user cannot be removed")


@command("ACL|DELUSER", -3, Route.WRITE, "admin noscript loading stale +changes_users", check=check_deluser)
def acl_deluser(db: Database, args: Args, now_ms: int) -> Reply:
    """ACL DELUSER username [username ...]."""
    check_deluser(args)
    users = db.keyspace.users
    removed = sum(users.pop(name, None) is not None for name in args[2:])
    if removed:
        db.keyspace.notify_users()
    return removed


# -- inspecting users


@command("ACL|GETUSER", 3, Route.LOCAL, "admin noscript loading stale +after_pending")
def acl_getuser(session: Session, args: Args) -> Reply:
    """ACL GETUSER username."""
    user = session.node.accounts.user(args[2])
    if user is None:
        return None
    return {
        b"flags": Members(Status(flag) for flag in user.flags()),
        b"passwords": list(user.passwords),
        **_described(user.root),
        b"selectors": [_described(selector) for selector in user.selectors],
    }


def _described(selector: Selector) -> dict[bytes, Any]:
    keys = b" ".join(word for word in selector.words() if word[:1] in (b"~", b"%"))
    channels = b"&*" if selector.all_channels else b" ".join(b"&" + name for name in selector.channels)
    return {b"commands": b" ".join(selector.command_words()), b"keys": keys, b"channels": channels}


@command("ACL|LIST", 2, Route.LOCAL, "admin noscript loading stale +after_pending")
def acl_list(session: Session, args: Args) -> Reply:
    return [b"user %b %b" % (user.name, rule_of(user)) for user in session.node.accounts.everyone()]


def rule_of(user: User) -> bytes:
    """Return the rule that defines a user, as in ACL LIST and in an ACL file."""
    passwords = [b"#" + password for password in user.passwords]
    selectors = [b"(%b)" % b" ".join(selector.words()) for selector in user.selectors]
    return b" ".join([*user.flags(), *passwords, *user.root.words(), *selectors])


@command("ACL|USERS", 2, Route.LOCAL, "admin noscript loading stale +after_pending")
def acl_users(session: Session, args: Args) -> Reply:
    return [user.name for user in session.node.accounts.everyone()]


@command("ACL|WHOAMI", 2, Route.LOCAL, "noscript loading stale +after_pending")
def acl_whoami(session: Session, args: Args) -> Reply:
    return session.user


@command("ACL|CAT", -2, Route.LOCAL, "noscript loading stale")
def acl_cat(session: Session, args: Args) -> Reply:
    """ACL CAT [category]."""
    if len(args) > 3:
        raise wrong_subcommand(args)
    if len(args) == 2:
        return [category.encode() for category in CATEGORIES]
    category = decode_text(args[2]).lower()
    if category not in CATEGORIES:
        raise CommandError(f"ERR Unknown category '{decode_text(args[2])}'")
    return [row.lower_name.encode() for row in _all_rows() if category in row.acl_categories]


def _all_rows() -> list[Command]:
    return [row for top in commands() for row in (top, *top.subcommands.values())]


@command("ACL|DRYRUN", -4, Route.LOCAL, "admin noscript loading stale +after_pending")
def acl_dryrun(session: Session, args: Args) -> Reply:
    """ACL DRYRUN username command [arg [arg ...]]."""
    user = session.node.accounts.user(args[2])
    if user is None:
        raise CommandError(f"ERR User '{decode_text(args[2])}' not found")
    try:
        row = find(args[3:])
    except CommandError as error:
        if not str(error).startswith("ERR wrong number"):
            raise CommandError(f"ERR Command '{decode_text(args[3])}' not found") from None
        raise
    denial = permissions_of(user).denial(row, args[3:])
    return OK if denial is None else denial.describe().encode("utf-8", "surrogateescape")


# -- the rest


@command("ACL|GENPASS", -2, Route.LOCAL, "noscript loading stale")
def acl_genpass(session: Session, args: Args) -> Reply:
    """ACL GENPASS [bits]."""
    if len(args) > 3:
        raise wrong_subcommand(args)
    bits = integer(args[2]) if len(args) == 3 else 256
    if not 0 < bits <= GENPASS_MAX:
        raise CommandError(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number "
            f"up to {GENPASS_MAX}"
        )
    digits = (bits + 3) // 4
    return secrets.token_hex((digits + 1) // 2)[:digits].encode()


@command("ACL|LOG", -2, Route.LOCAL, "admin noscript loading stale +after_pending")
def acl_log(session: Session, args: Args) -> Reply:
    """ACL LOG [count | RESET]: show or clear the log of this node."""
    log = session.node.accounts.log
    if len(args) > 3:
        raise wrong_subcommand(args)
    if len(args) == 3 and args[2].upper() == b"RESET":
        log.clear()
        return OK
    count = max(0, integer(args[2])) if len(args) == 3 else LOG_SHOWN
    now_ms = session.node.clock_us() // 1000
    return [
        {
            b"count": entry.count,
            b"reason": entry.reason.value.encode(),
            b"context": entry.context,
            b"object": entry.object,
            b"username": entry.user,
            b"age-seconds": (now_ms - entry.created_ms) / 1000,
            b"client-info": entry.client,
            b"entry-id": entry.id,
            b"timestamp-created": entry.created_ms,
            b"timestamp-last-updated": entry.updated_ms,
        }
        for entry in log.entries[:count]
    ]


@command("ACL|SAVE", 2, Route.LOCAL, "admin noscript loading stale")
def acl_save(session: Session, args: Args) -> Reply:
    """Reject the command: there is no ACL file, because users are replicated."""
    raise CommandError(NO_FILE)


@command("ACL|LOAD", 2, Route.LOCAL, "admin noscript loading stale")
def acl_load(session: Session, args: Args) -> Reply:
    """Reject the command, as `acl_save` does."""
    raise CommandError(NO_FILE)
