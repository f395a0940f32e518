"""The arguments of CONFIG GET and CONFIG SET. `features.admin.config` runs these commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeAlias

from ironkv.config.parameters import ALIASES, Changeable, InvalidParameter, Parameter
from ironkv.errors import CommandError, SyntaxFault
from ironkv.resp.quoting import decode_text
from ironkv.state.commands.admin.config_parameters import PARAMETERS, Password, Threshold
from ironkv.state.commands.patterns import matcher
from ironkv.state.commands.table import Args
from ironkv.state.tables.users import DEFAULT_NAME

if TYPE_CHECKING:
    from ironkv.config.settings import Settings

Wanted: TypeAlias = list[tuple[str, Parameter, str]]
"""(name, parameter, value) for each pair of a CONFIG SET."""


def parameters_named(pattern: bytes) -> list[tuple[str, Parameter]]:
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


def _pairs(args: Args) -> list[tuple[str, str]]:
    if len(args) % 2:
        raise SyntaxFault
    return [
        (decode_text(name), decode_text(value)) for name, value in zip(args[2::2], args[3::2], strict=True)
    ]


def parse_set(args: Args) -> Wanted:
    """Return the parameters to set. If several are wrong, raise the error that Redis reports first."""
    found: Wanted = []
    complaint: CommandError | None = None
    for name, value in _pairs(args):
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


def changes_of(settings: Settings, wanted: Wanted) -> dict[str, object]:
    """Return the new values of this node's own settings, by `section.key`. Raises CommandError."""
    changes: dict[str, object] = {}
    for name, parameter, text in wanted:
        try:
            if isinstance(parameter, Changeable):
                changes |= parameter.changes(text, settings)
            elif not isinstance(parameter, Threshold | Password):
                parameter.must_be(text, settings)
        except InvalidParameter as refused:
            raise _failed(name, str(refused)) from None
    return changes


def logged_item(wanted: Wanted) -> Args:
    """Return the log item that sets those parameters that all nodes share; empty if there are none."""
    sizes = _sizes(wanted)
    for name, parameter, text in wanted:
        if isinstance(parameter, Password):
            if sizes:
                raise _failed(name, "it cannot be set together with encoding limits")
            return [b"ACL", b"SETUSER", DEFAULT_NAME, *parameter.rule(text)]
    return sizes


def is_logged_item(args: Args) -> bool:
    """Return whether a request does nothing but what `logged_item` may do."""
    if args[:4] == [b"ACL", b"SETUSER", DEFAULT_NAME, b"resetpass"]:
        return len(args) == 5 and (args[4] == b"nopass" or args[4].startswith(b"#"))
    return args[:2] == [b"IRONKV", b"THRESHOLDS"]


def sets_shared(args: Args) -> bool:
    """Return whether a CONFIG SET changes only parameters that all nodes share. The leader can run that."""
    parameters = [_find(decode_text(name)) for name in args[2::2]]
    return all(isinstance(parameter, Password | Threshold) for parameter in parameters)


def password_and_rule(args: Args) -> tuple[str, Args] | None:
    """Return the password that a CONFIG SET of shared parameters sets, and the ACL SETUSER that logs it.

    The ACL SETUSER contains only the password's hash. Returns None if no password is set. Raises
    CommandError.
    """
    wanted = parse_set(args)
    item = logged_item(wanted)
    password = wanted[0][2]
    return (password, item) if item[0] == b"ACL" and password else None


def _sizes(wanted: Wanted) -> Args:
    """Return the log item that sets the encoding limits among the parameters; empty if there are none."""
    words: Args = []
    for name, parameter, text in wanted:
        if isinstance(parameter, Threshold):
            try:
                words += ALIASES.get(name, name).encode(), b"%d" % parameter.parse(text)
            except InvalidParameter as refused:
                raise _failed(name, str(refused)) from None
    return [b"IRONKV", b"THRESHOLDS", *words] if words else []


def _failed(name: str, why: str) -> CommandError:
    return CommandError(f"ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")
