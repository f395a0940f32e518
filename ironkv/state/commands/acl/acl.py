"""The handlers of ACL SETUSER, DELUSER, CAT and GENPASS.

Users are replicated, so ACL SETUSER and ACL DELUSER go through the log like any other write. The commands
that display users, such as ACL LIST, are in `features.acl.commands`.
"""

import secrets
from typing import Final

from ironkv.errors import CommandError
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.acl.rules import are_invalid, changed, level_of, merged, without_passwords
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.containers import container, wrong_subcommand
from ironkv.state.commands.table import CATEGORIES, Args, Route, command, every
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.size_limits import USERS_BYTES, check_total
from ironkv.state.tables.users import DEFAULT_NAME, DEFAULT_USER, User, Users

GENPASS_MAX: Final = 4096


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


def _level_of_setuser(args: Args) -> int:
    try:
        return level_of(merged(args[3:]))
    except CommandError:  # `check_setuser` reports it
        return 0


def check_setuser(args: Args) -> None:
    """Check an ACL SETUSER, and replace its passwords by their hashes, in place. Raises CommandError.

    This runs before the command is logged. The Raft log is stored on every node, so it must never contain a
    plaintext password.
    """
    if any(byte in b"\t\n\v\f\r \0" for byte in args[2]):
        raise CommandError("ERR Usernames can't contain spaces or null characters")
    args[3:] = without_passwords(merged(args[3:]))


def _reject_invalid_rules(args: Args, keyspace: Keyspace) -> None:
    """Keep an ACL SETUSER with an invalid rule out of the log: the rule may be a password without its `>`."""
    if are_invalid(args[3:], keyspace.feature_level):
        _changed_user(keyspace, args)  # raises the error that Redis would give for this user


@command(
    "ACL|SETUSER",
    -3,
    Route.WRITE,
    "admin noscript loading stale +heavy +changes_users +for_all_shards +for_replicas +has_password +audited",
    check=check_setuser,
    leader_check=_reject_invalid_rules,
    level=_level_of_setuser,
)
def acl_setuser(db: Database, args: Args, now_ms: int) -> Reply:
    """ACL SETUSER username [rule [rule ...]]."""
    keyspace = db.keyspace
    user = _changed_user(keyspace, args)
    _check_size(keyspace.tables.users, user)
    with keyspace.tables.changing(Tables.users) as users:
        users[args[2]] = user
    return OK


def _changed_user(keyspace: Keyspace, args: Args) -> User:
    """Return the user as an ACL SETUSER would leave it. Raises CommandError."""
    name = args[2]
    known = keyspace.tables.users.get(name, DEFAULT_USER if name == DEFAULT_NAME else User(name))
    return changed(known, args[3:], keyspace.feature_level)


def _check_size(users: Users, user: User) -> None:
    """Raise CommandError if adding or changing `user` would make all users together exceed `USERS_BYTES`.

    This is checked when the command is applied, and not before it is logged, because the total is not known
    until then: earlier ACL commands may be in the log without having been applied.
    """
    known = users.get(user.name)
    if known is not None and user.size <= known.size:
        return
    after = users.size + user.size - (0 if known is None else known.size)
    check_total("the users", users.size, after, USERS_BYTES, "delete users, or shorten their rules")


def check_deluser(args: Args) -> None:
    """Reject the deletion of the default user. Raises CommandError."""
    if DEFAULT_NAME in args[2:]:
        raise CommandError("ERR The 'default' user cannot be removed")


@command(
    "ACL|DELUSER",
    -3,
    Route.WRITE,
    "admin noscript loading stale +deletes +changes_users +for_all_shards +for_replicas "
    "+audited +audits_arguments",
    check=check_deluser,
)
def acl_deluser(db: Database, args: Args, now_ms: int) -> Reply:
    """ACL DELUSER username [username ...]."""
    check_deluser(args)
    tables = db.keyspace.tables
    existing = {name for name in args[2:] if name in tables.users}
    if existing:
        with tables.changing(Tables.users) as users:
            for name in existing:
                del users[name]
            if not users:
                # While the table is empty, the nodes' ACL files apply, and these may have the deleted user.
                users[DEFAULT_NAME] = DEFAULT_USER
    return len(existing)


# -- commands that need no users


@command("ACL|CAT", -2, Route.LOCAL, "noscript loading stale")
def acl_cat(client: object, args: Args) -> Reply:
    """ACL CAT [category]."""
    if len(args) > 3:
        raise wrong_subcommand(args)
    if len(args) == 2:
        return [category.encode() for category in CATEGORIES]
    category = decode_text(args[2]).lower()
    if category not in CATEGORIES:
        raise CommandError(f"ERR Unknown category '{decode_text(args[2])}'")
    return [each.lower_name.encode() for each in every() if category in each.acl_categories]


@command("ACL|GENPASS", -2, Route.LOCAL, "noscript loading stale")
def acl_genpass(client: object, args: Args) -> Reply:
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
