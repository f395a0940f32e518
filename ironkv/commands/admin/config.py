"""CONFIG: read settings, and change those that can change at run time."""

from __future__ import annotations

from typing import Any

from ironkv.commands.admin.config_parameters import PARAMETERS, Password, Threshold
from ironkv.commands.containers import container
from ironkv.commands.costs.meter import check_local
from ironkv.commands.patterns import match_ns, matcher
from ironkv.commands.session import Session
from ironkv.commands.table import Args, Route, command
from ironkv.config.parameters import ALIASES, Changeable, Parameter, Refused
from ironkv.errors import CommandError, IronKVError, SyntaxFault
from ironkv.keyspace.users import DEFAULT_NAME
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, Reply

container(
    "CONFIG",
    """
GET <pattern>
    Return parameters matching the glob-like <pattern> and their values.
SET <directive> <value>
    Set the configuration <directive> to <value>.
RESETSTAT
    Reset statistics reported by the INFO command.
REWRITE
    Rewrite the configuration file.
""",
)


@command("CONFIG|GET", -3, Route.LOCAL, "admin noscript loading stale")
def config_get(session: Session, args: Args) -> Reply:
    """Return settings by name or pattern: CONFIG GET parameter [parameter ...]."""
    settings = session.node.settings
    names = [name.encode() for name in PARAMETERS]
    work_ns = sum(match_ns(pattern, len(names), lambda: names) for pattern in args[2:])
    check_local(work_ns, settings.limits.max_read_work_ms)
    found: dict[bytes, bytes] = {}
    for pattern in args[2:]:
        for name, parameter in _named(pattern):
            if isinstance(parameter, Threshold):
                value = parameter.shown_in(session.node.keyspace)
            elif isinstance(parameter, Password):
                value = parameter.shown_to(session.node.accounts)
            else:
                value = parameter.read(settings)
            found[name.encode()] = value.encode("utf-8", "surrogateescape")
    return found


def _named(pattern: bytes) -> list[tuple[str, Parameter]]:
    """Return the parameters that match a pattern, each with the name to show."""
    if not any(mark in pattern for mark in b"[*?"):
        name = decode_text(pattern)
        parameter = _find(name)
        return [] if parameter is None else [(name, parameter)]
    matches = matcher(pattern.lower())
    aliases = {alias: PARAMETERS[name] for alias, name in ALIASES.items()}
    return [item for item in (PARAMETERS | aliases).items() if matches(item[0].encode())]


def _find(name: str) -> Parameter | None:
    return PARAMETERS.get(ALIASES.get(name.lower(), name.lower()))


@command("CONFIG|SET", -4, Route.LOCAL, "admin noscript loading stale +after_pending")
def config_set(session: Session, args: Args) -> Reply:
    """Change all the given settings or none: CONFIG SET parameter value [parameter value ...]."""
    wanted = _looked_up(_pairs(args))
    changes, logged = _changes(session, wanted), _logged(wanted)
    if logged and session.in_exec:
        what = "requirepass" if logged[0] == b"ACL" else "encoding limits"
        raise CommandError(f"ERR CONFIG SET failed - {what} cannot be set in a transaction")
    if logged and not changes:
        return _propose(session, wanted, logged)
    try:
        session.node.change_settings(changes)
    except CommandError:
        raise
    except IronKVError as error:  # a check across several settings
        raise CommandError(f"ERR CONFIG SET failed - {error}") from None
    return _propose(session, wanted, logged) if logged else OK


def _pairs(args: Args) -> list[tuple[str, str]]:
    if len(args) % 2:
        raise SyntaxFault
    return [(decode_text(args[place]), decode_text(args[place + 1])) for place in range(2, len(args), 2)]


def _propose(session: Session, wanted: list[tuple[str, Parameter, str]], item: Args) -> Reply:
    """Log an item that changes settings of the whole cluster. Raises NotAvailable."""
    reply = session.propose(item)
    for _, parameter, text in wanted:
        if isinstance(parameter, Password):
            session.node.accounts.remember_password(text)
            if not text and session.node.settings.server.requirepass:
                session.node.change_settings({"server.requirepass": ""})
    return reply


def _looked_up(pairs: list[tuple[str, str]]) -> list[tuple[str, Parameter, str]]:
    """Return the parameters to set. If several are wrong, raise the error that Redis reports first."""
    found: list[tuple[str, Parameter, str]] = []
    complaint: CommandError | None = None
    for name, value in pairs:
        parameter = _find(name)
        if parameter is None:
            raise complaint or CommandError(
                f"ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
            )
        if complaint is None and parameter.immutable:
            complaint = _failed(name, "can't set immutable config")
        if complaint is None and any(parameter is other for _, other, _ in found):
            complaint = _failed(name, "duplicate parameter")
        found.append((name.lower(), parameter, value))
    if complaint is not None:
        raise complaint
    return found


def _changes(session: Session, wanted: list[tuple[str, Parameter, str]]) -> dict[str, Any]:
    settings = session.node.settings
    changes: dict[str, Any] = {}
    for name, parameter, text in wanted:
        try:
            if isinstance(parameter, Changeable):
                changes |= parameter.changes(text, settings)
            elif not isinstance(parameter, Threshold | Password):
                parameter.must_be(text, settings)
        except Refused as refused:
            raise _failed(name, str(refused)) from None
    return changes


def _logged(wanted: list[tuple[str, Parameter, str]]) -> Args:
    """Return the log item that sets those parameters that all nodes share; empty if there are none."""
    sizes = _sizes(wanted)
    for name, parameter, text in wanted:
        if isinstance(parameter, Password):
            if sizes:
                raise _failed(name, "it cannot be set together with encoding limits")
            return [b"ACL", b"SETUSER", DEFAULT_NAME, *parameter.rule(text)]
    return sizes


def sets_shared(args: Args) -> bool:
    """Return whether a CONFIG SET changes only parameters that all nodes share. The leader can run that."""
    parameters = [_find(decode_text(name)) for name in args[2::2]]
    return all(isinstance(parameter, Password | Threshold) for parameter in parameters)


def password_and_rule(args: Args) -> tuple[str, Args] | None:
    """Return the password that a CONFIG SET of shared parameters sets, and the ACL SETUSER that logs it.

    The ACL SETUSER contains only the password's hash. Returns None if no password is set. Raises
    CommandError.
    """
    wanted = _looked_up(_pairs(args))
    item, password = _logged(wanted), wanted[0][2]
    return (password, item) if item[0] == b"ACL" and password else None


def _sizes(wanted: list[tuple[str, Parameter, str]]) -> Args:
    """Return the log item that sets the encoding limits among the parameters; empty if there are none."""
    words: Args = []
    for name, parameter, text in wanted:
        if isinstance(parameter, Threshold):
            try:
                words += ALIASES.get(name, name).encode(), b"%d" % parameter.parse(text)
            except Refused as refused:
                raise _failed(name, str(refused)) from None
    return [b"IRONKV", b"THRESHOLDS", *words] if words else []


def _failed(name: str, why: str) -> CommandError:
    return CommandError(f"ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")


@command("CONFIG|RESETSTAT", 2, Route.LOCAL, "admin noscript loading stale")
def config_resetstat(session: Session, args: Args) -> Reply:
    """Reset the statistics of this node."""
    session.node.reset_statistics()
    return OK


@command("CONFIG|REWRITE", 2, Route.LOCAL, "admin noscript loading stale")
def config_rewrite(session: Session, args: Args) -> Reply:
    """Write the settings that CONFIG SET changed to the configuration file.

    The rest of the file stays as it is.
    """
    if not session.node.config_file:
        raise CommandError("ERR The server is running without a config file")
    session.node.rewrite_settings()
    return OK
