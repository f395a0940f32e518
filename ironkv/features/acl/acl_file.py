"""ACL file: reads the users in a node's settings, from `aclfile` or from the `user` lines of a redis.conf.

https://redis.io/docs/latest/operate/oss_and_stack/management/security/acl/#use-an-external-acl-file
"""

import re
from collections.abc import Iterator, Mapping

from ironkv.config.settings import USER_PASSWORD, ConfigError, Settings
from ironkv.errors import CommandError
from ironkv.resp.inline import split_words
from ironkv.resp.quoting import decode_text
from ironkv.state.commands.acl.acl import check_setuser
from ironkv.state.commands.acl.rules import InvalidRule, UserEditor, hashed
from ironkv.state.tables.feature_level import LEVEL
from ironkv.state.tables.size_limits import USERS_BYTES
from ironkv.state.tables.users import DEFAULT_NAME, DEFAULT_USER, User
from ironkv.system.redaction import without_secrets
from ironkv.system.user_input import read_utf8


def read_users(settings: Settings) -> dict[bytes, User]:
    """Return the users that the settings define, by name.

    The result is either empty, or includes the default user. Raises ConfigError, whose message never contains
    a password.
    """
    users: dict[bytes, User] = {}
    definitions = [*_definitions(settings)]
    _add_passwords(settings, [words for _, words in definitions])
    for place, words in definitions:
        user = _user(place, words)
        if user.name in users:
            raise ConfigError(f"{place}: the user {decode_text(user.name)} is defined twice")
        users[user.name] = user
    if sum(user.size for user in users.values()) > USERS_BYTES:
        raise ConfigError(f"the users in the settings take more than {USERS_BYTES} bytes")
    if users:
        users.setdefault(DEFAULT_NAME, DEFAULT_USER)
    return users


def _definitions(settings: Settings) -> Iterator[tuple[str, list[bytes]]]:
    """Yield each user's location for error messages, such as `users.acl:3`, and its name and rules."""
    for number, line in _lines(settings.server.users.encode()):
        place = f"user line {number} (server.users)"
        words = split_words(line)
        if words is None:
            raise ConfigError(f"{place}: unbalanced quotes")
        if words:
            yield place, words
    name = settings.server.aclfile
    if not name:
        return
    try:
        data = read_utf8(name)
    except OSError as error:
        raise ConfigError(f"cannot read {without_secrets(name)} (aclfile): {error.strerror}") from error
    for number, line in _lines(data):
        words = line.split()  # unlike a redis.conf, this file has no quoting
        if words[0] != b"user" or len(words) < 2:
            raise ConfigError(f"{name}:{number}: the line must begin with `user` and a user name")
        yield f"{name}:{number}", words[1:]


def _lines(text: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the number and the content of each line that is neither blank nor a comment."""
    for number, line in enumerate(map(bytes.strip, text.splitlines()), 1):
        if line and not line.startswith(b"#"):
            yield number, line


def _add_passwords(settings: Settings, definitions: list[list[bytes]]) -> None:
    """Give each variable's password to its user, as the last rule, which none can cancel. Raises ConfigError.

    The Helm chart passes the passwords in this way. Within the text of `server.users`, a password with a
    space or a line break would become further rules.
    """
    for variable, password in settings.user_passwords.items():
        named = [words for words in definitions if _variable_of(words[0]) == variable]
        if len(named) != 1:
            raise ConfigError(
                f"{variable}: must name one user of server.users or the ACL file, but names {len(named)}"
            )
        if settings.server.aclfile:  # ACL SAVE may have written a former value of the variable into the file
            named[0].append(b"resetpass")
        named[0].append(b">" + password.encode("utf-8", "surrogateescape"))


def _variable_of(user: bytes) -> str:
    return USER_PASSWORD + re.sub(rb"\W", b"_", user.upper()).decode()


def check_saveable(settings: Settings, users: Mapping[bytes, User]) -> None:
    """Raise CommandError if a variable would make the next start read other users than these from the file.

    That would count as an edit of the settings, and bring back a password that ACL SETUSER has removed.
    """
    for variable, password in settings.user_passwords.items():
        found = [user.passwords for name, user in users.items() if _variable_of(name) == variable]
        if found != [(hashed(password.encode("utf-8", "surrogateescape")),)]:
            raise CommandError(
                f"ERR nothing was saved, because the next start would use {variable}, which does not match "
                "the cluster's users: change or unset that variable, and restart this node"
            )


def _user(place: str, words: list[bytes]) -> User:
    request = [b"ACL", b"SETUSER", *words]
    try:
        check_setuser(request)  # joins the words of each selector
    except CommandError:
        raise ConfigError(
            f"{place}: the user name contains a space, or a parenthesis is not closed"
        ) from None
    editor = UserEditor(User(request[2]), LEVEL)
    for number, rule in enumerate(request[3:], 1):
        try:
            editor.apply(rule)
        except InvalidRule as wrong:
            # A word that is no rule may be a password that lacks its `>`.
            which = f"rule {number}"
            if rule.startswith((b"+", b"-", b"db=")) and b">" not in rule:
                which = decode_text(rule)
            raise ConfigError(f"{place}: {which}: {wrong}") from None
    return editor.user()
