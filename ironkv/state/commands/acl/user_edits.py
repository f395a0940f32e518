"""Works out what an edit of the settings, or a restore, does to the cluster's users.

There are three versions of a user: that in the settings *before* the edit, that *after* it, and the *current*
one, which ACL SETUSER may have changed. An edit changes only the parts in which the first two differ. For
example, if it narrows the commands, a password that ACL SETUSER has replaced stays replaced.

Where an edit and a command have changed the same part, the stricter one wins. What a command has taken away
stays away, unless the edit adds it. What a command has added stays only if the edit takes nothing away.

A start without the users looks like an edit that removes them. So the cluster remembers a removed line if
commands have changed its user. A line that returns is an edit of the remembered one, and undoes no command.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from hashlib import sha256
from typing import Final

from ironkv.state.commands.acl.command_edits import merged_commands
from ironkv.state.tables.settings_users import RemovedLine, SettingsUsers
from ironkv.state.tables.users import DEFAULT_NAME, DEFAULT_USER, Selector, User

OUTVOTED_MAX: Final = 64
type Allowed[T] = tuple[bool, tuple[T, ...]]
"""(Whether everything is allowed, as with `nopass` or `~*`; otherwise the items that are)."""


def restore_id_for(users: Mapping[bytes, User], random: str) -> str:
    """Return the id of a restore whose data has these users."""
    return f"{random}:{_digest(users[name].image for name in sorted(users)).hex()}"


def is_new_restore(users: Mapping[bytes, User], adopted: SettingsUsers, wanted: SettingsUsers) -> bool:
    """Return whether the data comes from a restore to which the settings `wanted` are yet to be applied.

    Below the level `EDITED_USERS`, a cluster could not remember that it had applied them. So a restore also
    counts as complete once the users differ from those of the backup, whose digest is part of the id.
    """
    return _is_unknown_restore(adopted, wanted) and are_of_restore(users, wanted.restore_id)


def are_of_restore(users: Mapping[bytes, User], restore_id: str) -> bool:
    """Return whether the users equal those of the backup."""
    return restore_id == restore_id_for(users, restore_id.partition(":")[0])


def restore_changes_users(users: Mapping[bytes, User], adopted: SettingsUsers, wanted: SettingsUsers) -> bool:
    """Return whether `is_new_restore` holds, and the settings differ from the users of the backup."""
    return is_new_restore(users, adopted, wanted) and adopt(users, adopted, wanted)[0] != users


def _is_unknown_restore(adopted: SettingsUsers, wanted: SettingsUsers) -> bool:
    if wanted.restore_id in ("", adopted.restore_id):
        return False
    return bool(wanted.users or wanted.requirepass) or adopted.users != ()


def is_adopted(users: Mapping[bytes, User], adopted: SettingsUsers, wanted: SettingsUsers) -> bool:
    """Return whether the cluster has adopted the settings `wanted`."""
    return (
        adopted.users == wanted.users
        and adopted.requirepass == _remembered_requirepass(users, adopted, wanted)
        and not _is_unknown_restore(adopted, wanted)
    )


def is_left_behind(
    users: Mapping[bytes, User], adopted: SettingsUsers, wanted: SettingsUsers, had: Collection[bytes]
) -> bool:
    """Return whether a node's settings `wanted` differ from the cluster's although nobody has edited them.

    That is assumed if they would go back to no users, or to users or a `requirepass` that several voters have
    replaced, unless the node has had the present ones. `had` has the digests of what it last saw adopted.
    """
    if is_new_restore(users, adopted, wanted):
        return False
    if adopted.users is not None and adopted.users != wanted.users:
        is_former = not wanted.users or _users_digest(wanted.users) in adopted.outvoted
        if is_former and _users_digest(adopted.users) not in had:
            return True
    if adopted.requirepass and wanted.requirepass:
        return _digest(wanted.requirepass) in adopted.outvoted and _digest(adopted.requirepass) not in had
    return False


def with_outvoted(before: SettingsUsers, after: SettingsUsers, *, is_alone: bool) -> SettingsUsers:
    """Return `after`, with a record of what it has replaced. A single voter may take its own edit back."""
    replaced = () if is_alone else sorted(digests_of(before))
    present = digests_of(after)
    outvoted = [each for each in (*before.outvoted, *replaced) if each not in present]
    return replace(after, outvoted=tuple(outvoted[-OUTVOTED_MAX:]))


def digests_of(settings: SettingsUsers) -> set[bytes]:
    """Return one digest of the users, and one of `requirepass` if that is set."""
    found = {_digest(settings.requirepass)} if settings.requirepass else set()
    if settings.users is not None:
        found.add(_users_digest(settings.users))
    return found


def _users_digest(users: Iterable[User]) -> bytes:
    return _digest(user.image for user in users)


def _digest(items: Iterable[bytes]) -> bytes:
    return sha256(b"".join(items)).digest()[:16]


def adopt(
    users: Mapping[bytes, User], adopted: SettingsUsers, wanted: SettingsUsers
) -> tuple[dict[bytes, User], SettingsUsers]:
    """Return the cluster's users once it has adopted the settings `wanted`, and what it then remembers."""
    is_restore = is_new_restore(users, adopted, wanted)
    after = _by_name(wanted)
    before = _by_name(adopted)
    if adopted.users is None or (is_restore and not wanted.users):
        # After an upgrade, nobody can tell an edit from settings that ACL SETUSER has outdated.
        before = after
    result = {DEFAULT_NAME: DEFAULT_USER, **users}
    old_default = result[DEFAULT_NAME]
    removed = {each.line.name: each for each in adopted.removed}
    for name in _lines(before) - _lines(after):
        left = old_default if name == DEFAULT_NAME else result.pop(name, None)
        if left != before[name] or name == DEFAULT_NAME:  # `default` outlasts its line, and may still change
            removed[name] = RemovedLine(before[name], left)
    returned = {name: removed.pop(name) for name in _lines(after) & removed.keys()}
    for name, (line, left) in returned.items():
        if name not in _lines(before) and _shares_login(line, after[name]):
            before[name] = line
            if left is not None:
                result[name] = _with_later_passwords(left, result.get(name), adopted)
    for name, user in after.items():
        # Settings that do not name `default` must not enable it, not even in a restore.
        if name not in before or (is_restore and user != DEFAULT_USER):
            result[name] = user
        elif name in result:
            result[name] = _edited(before[name], user, result[name])

    default = result[DEFAULT_NAME]
    if would_open(wanted):
        default = old_default
    elif wanted.requirepass and after[DEFAULT_NAME].nopass:
        stored = default.passwords
        # A node that still has its old settings may have no `requirepass`, and would let everybody in.
        is_opened = _is_open(default) and not _is_open(old_default)
        if is_opened or (is_restore and not default.nopass):
            default = replace(default, nopass=False, passwords=wanted.requirepass)
        elif not default.nopass and (old := adopted.requirepass) is not None:
            _, stored = _merged_passwords((not old, old), (False, wanted.requirepass), (False, stored))
            default = replace(default, passwords=stored)
    result[DEFAULT_NAME] = default
    if not users and result == {DEFAULT_NAME: DEFAULT_USER}:  # an empty table awaits the first users
        result = {}
    restore_id = wanted.restore_id or adopted.restore_id
    requirepass = _remembered_requirepass(result, adopted, wanted)
    kept = tuple(removed[name] for name in sorted(removed))
    return result, SettingsUsers(wanted.users, requirepass, restore_id, removed=kept)


def would_open(settings: SettingsUsers) -> bool:
    """Return whether the settings give everybody all rights, as those of a node without its file do.

    A cluster adopts such settings except for the user `default`, so a mistake cannot open it to strangers.
    """
    return _by_name(settings)[DEFAULT_NAME] == DEFAULT_USER and not settings.requirepass


def _by_name(settings: SettingsUsers) -> dict[bytes, User]:
    return {DEFAULT_NAME: DEFAULT_USER} | {user.name: user for user in settings.users or ()}


def _lines(users: Mapping[bytes, User]) -> set[bytes]:
    """Return the names of the users that the settings define. `default` may be there without a line."""
    return {name for name, user in users.items() if user != DEFAULT_USER}


def _shares_login(former: User, line: User) -> bool:
    """Return whether a line continues a former one. With only new passwords, it is another user's line."""
    return not line.passwords or not set(line.passwords).isdisjoint(former.passwords)


def _with_later_passwords(left: User, current: User | None, adopted: SettingsUsers) -> User:
    """Return the user of a removed line, with any passwords that a command has set since the removal."""
    if current is None or current.passwords in ((), adopted.requirepass):
        return left
    return replace(left, nopass=False, passwords=current.passwords)


def _is_open(user: User) -> bool:
    return user.enabled and user.nopass


def _remembered_requirepass(
    users: Mapping[bytes, User], adopted: SettingsUsers, wanted: SettingsUsers
) -> tuple[bytes, ...] | None:
    """Return None unless a stored password hides `requirepass`, of which each node otherwise uses its own."""
    if users.get(DEFAULT_NAME, DEFAULT_USER).nopass or not _by_name(wanted)[DEFAULT_NAME].nopass:
        return None
    # A missing `requirepass` changes nothing, so its return must not look like an edit.
    return wanted.requirepass or adopted.requirepass or ()


def _edited(before: User, after: User, current: User) -> User:
    if before == after:
        return current
    versions = before, after, current
    nopass, passwords = _merged_passwords(*[(user.nopass, user.passwords) for user in versions])
    all_keys, keys = _merged(*[(user.root.all_keys, user.root.keys) for user in versions])
    all_channels, channels = _merged(*[(user.root.all_channels, user.root.channels) for user in versions])
    _, selectors = _merged(*[(False, user.selectors) for user in versions])
    all_commands, commands = merged_commands(before.root, after.root, current.root)
    return User(
        current.name,
        (current if before.enabled == after.enabled else after).enabled,
        nopass,
        (current if before.trusted_payloads == after.trusted_payloads else after).trusted_payloads,
        passwords,
        Selector(all_commands, commands, all_keys, keys, all_channels, channels),
        selectors,
    )


def _others[T](items: tuple[T, ...], known: tuple[T, ...]) -> tuple[T, ...]:
    excluded = set(known)
    return tuple(item for item in items if item not in excluded)


def _merged[T](before: Allowed[T], after: Allowed[T], current: Allowed[T]) -> Allowed[T]:
    """Return a user's passwords, key patterns, channel patterns or selectors after an edit."""
    if before[0] == after[0] and set(before[1]) == set(after[1]):
        return current
    if before[0] or after[0] or current == before:
        return after
    if not _others(before[1], after[1]):  # the edit only adds
        added = _others(after[1], (*before[1], *current[1]))
        return current if current[0] else (False, (*current[1], *added))
    revoked = () if current[0] else _others(before[1], current[1])
    return False, _others(after[1], revoked)


def _merged_passwords(
    before: Allowed[bytes], after: Allowed[bytes], current: Allowed[bytes]
) -> Allowed[bytes]:
    nopass, passwords = _merged(before, after, current)
    if after[1] and not (nopass or passwords):  # commands have replaced all that the settings still list
        # If the edit also removes the last password that works, nobody could log in any more. That happens
        # when the edit that added the new password came before an upgrade was finished, and had no effect.
        return False, _others(current[1], before[1]) or (after[1] if current[1] else ())
    return nopass, passwords
