"""Compares the logins, ACL users and two settings of Redis with those of the cluster that will replace it.

Replication copies none of these from the Redis server (the *source*). If they differ, the cluster could serve
the data without a password after the cutover, or reject the application's password. This matters most if a
proxy moves the clients from Redis to the cluster, because the clients then keep their old logins. The two
settings are `maxmemory-policy` and `notify-keyspace-events`.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Final, NamedTuple

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Client, ErrorReply, InvalidReply, mapped
from ironkv.cli import output
from ironkv.cli.failure import Refused

ACCEPT: Final = "--accept-different-access"
EVENTS: Final = "notify-keyspace-events"
_WITHOUT_EFFECT: Final = ("sanitize-payload", "skip-sanitize-payload", "resetchannels", "alldbs", "-@all")
"""Words of ACL LIST that only some versions print, and that add nothing to a new user."""


class ListedUser(NamedTuple):
    """An enabled user, in a form that does not depend on the version of the server."""

    passwords: frozenset[str]
    """Hashes of the passwords, or the word `nopass`."""
    rules: tuple[str, ...]
    """Sorted patterns of keys and channels, then the rules for commands, whose order matters."""


@dataclass
class ClientView:
    """What one server has shown. None or a missing setting means that the server has refused to tell."""

    needs_login: bool | None = None
    users: dict[str, ListedUser] | None = None
    settings: dict[str, str] = field(default_factory=dict)
    gaps: list[str] = field(default_factory=list)
    """A line for each refusal."""


def parse_users(lines: Sequence[bytes]) -> dict[str, ListedUser]:
    """Return the users of a reply to ACL LIST that can log in."""
    users = {}
    for line in lines:
        root, *selectors = line.decode(errors="backslashreplace").split(" (")
        _, name, *words = root.split(" ")
        passwords = frozenset(word for word in words if word == "nopass" or word.startswith("#"))
        if "on" not in words or not passwords:
            continue
        rules = _rules([word for word in words if word != "on" and word not in passwords])
        rules += sorted(f"({' '.join(_rules(each.removesuffix(')').split(' ')))})" for each in selectors)
        users[name] = ListedUser(passwords, tuple(rules))
    return users


def _rules(words: Sequence[str]) -> list[str]:
    words = [word for word in words if word and word not in _WITHOUT_EFFECT]
    commands = [word for word in words if word[0] in "+-"]
    rules = sorted(word for word in words if word[0] not in "+-")
    # Adjacent rules of one sign commute, and before 7.2, Redis prints them in an order of its own.
    for _, adjacent in groupby(commands, key=lambda word: word[0]):
        rules += sorted(adjacent)
    return rules


def _view_of(server: Access, side: str) -> ClientView:
    """Ask a server. `side` names it in messages. Raises OSError if the login fails."""
    view = ClientView()

    def ask[T](subject: str, read: Callable[..., T], *arguments: object) -> T | None:
        try:
            return read(*arguments)
        except (ErrorReply, InvalidReply) as error:
            view.gaps.append(
                f"not compared between the source and the cluster: {subject}, because {side} does not show "
                f"this ({error})"
            )
            return None

    with replace(server, user="", password=None).connect() as stranger:
        view.needs_login = ask("whether a login is required", _needs_login, stranger)
    with server.connect() as client:
        view.users = ask("the users", _users, client)
        for name in ("maxmemory-policy", EVENTS):
            if (value := ask(name, _setting, client, name)) is not None:
                view.settings[name] = value
    return view


def _needs_login(stranger: Client) -> bool:
    try:
        stranger.call("DBSIZE")  # `sentinel_discovery` may allow PING to all
    except ErrorReply as error:
        if error.code == "DENIED":
            raise
        return error.code == "NOAUTH"  # all other checks come after this one
    return False


def _users(client: Client) -> dict[str, ListedUser]:
    lines = client.call("ACL", "LIST")
    if not isinstance(lines, list):
        raise InvalidReply("unexpected reply to ACL LIST")
    return parse_users([line for line in lines if isinstance(line, bytes)])


def _setting(client: Client, name: str) -> str:
    value: str | None = mapped(client.call("CONFIG", "GET", name)).get(name)
    if value is None:
        raise InvalidReply("CONFIG GET returns nothing")
    return "".join(sorted(value)) if name == EVENTS else value


def access_differences(source: ClientView, cluster: ClientView) -> Iterator[str]:
    """Yield a line for each difference in who may do what. No line contains the hash of a password."""
    logins = source.needs_login, cluster.needs_login
    if logins == (True, False):
        yield "the source requires a login, but the cluster serves its data without one"
    elif logins == (False, True):
        yield "the cluster requires a login, but the source does not"
    if source.users is None or cluster.users is None:
        return
    for name, theirs in source.users.items():
        ours = cluster.users.get(name)
        if ours is None:
            yield f"the user {name!r} cannot log in at the cluster"
            continue
        is_reported = name == "default" and logins in ((True, False), (False, True))
        if not theirs.passwords <= ours.passwords and not is_reported:
            yield f"the user {name!r} has a different password at the cluster"
        if theirs.rules != ours.rules:
            yield (
                f"the user {name!r} has `{' '.join(theirs.rules)}` at the source, and "
                f"`{' '.join(ours.rules)}` at the cluster"
            )
    for name, ours in cluster.users.items():
        if name not in source.users and "nopass" in ours.passwords:
            yield f"only the cluster has the user {name!r}, which needs no password"


def _other_differences(source: ClientView, cluster: ClientView) -> Iterator[str]:
    """Yield a line for each difference that does not stop the switch."""
    if source.users is not None and cluster.users is not None:
        for name, ours in cluster.users.items():
            if name not in source.users and "nopass" not in ours.passwords:
                yield f"only the cluster has the user {name!r}"
    for name, theirs in source.settings.items():
        if cluster.settings.get(name, theirs) != theirs:
            yield f"{name} is {theirs!r} at the source, and {cluster.settings[name]!r} at the cluster"


def _compare(sources: Sequence[Access], leader: Access) -> tuple[list[str], list[str]]:
    """Return the differences in access, and all other lines for the operator. Raises OSError."""
    cluster = _view_of(leader, "the cluster")
    access: list[str] = []
    others: list[str] = []
    for server in sources:  # the primaries of a Redis Cluster each have their own users
        source = _view_of(server, "the source")
        access += access_differences(source, cluster)
        others += [f"warning: {line}" for line in _other_differences(source, cluster)]
        others += source.gaps
    return [*dict.fromkeys(access)], [*dict.fromkeys(others + cluster.gaps)]


def report(sources: Sequence[Access], leader: Access) -> None:
    """Print all differences, and what could not be compared. Raises OSError."""
    access, others = _compare(sources, leader)
    for line in [*(f"warning: {line}" for line in access), *others]:
        output.line(line)
    if access:
        output.line(f"until the users and passwords match, switching to the cluster needs {ACCEPT}")


def check(sources: Sequence[Access], leader: Access, *, is_accepted: bool, is_quiet: bool = False) -> None:
    """Raise Refused if access differs, unless the operator accepts that. Print the rest. Raises OSError."""
    access, others = _compare(sources, leader)
    if is_accepted:
        others += [f"accepted: {line}" for line in access]
    if not is_quiet:
        for line in others:
            output.line(line)
    if access and not is_accepted:
        raise Refused(
            f"logins or permissions would change with the switch: {'; '.join(access)}. Give the cluster the "
            f"source's password and users, or add {ACCEPT}"
        )
