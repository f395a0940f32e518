"""The arguments of CONFIG GET and CONFIG SET. `features.management.config` runs these commands."""

from typing import TYPE_CHECKING, Final

from ironkv.config.parameters import ALIASES, Changeable, EventClasses, InvalidParameter, Parameter
from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.resp.quoting import decode_text
from ironkv.state.commands.admin.config_parameters import PARAMETERS, HashedPassword, Password, Threshold
from ironkv.state.commands.patterns import matcher
from ironkv.state.commands.table import Args
from ironkv.state.tables.users import DEFAULT_NAME

if TYPE_CHECKING:
    from ironkv.config.settings import Settings

type Wanted = list[tuple[str, Parameter, str]]
"""(name, parameter, value) for each pair of a CONFIG SET."""

HASHED_PASSWORD: Final = "requirepass-sha256"
"""Name under which a follower forwards the hash of `requirepass`. No client can use it."""
_HASHED_PASSWORD: Final = HashedPassword()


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


def names_parameter(word: bytes) -> bool:
    return _find(decode_text(word)) is not None


def is_public_value(name: bytes) -> bool:
    """Return whether logs may show the value that CONFIG SET gives to the parameter `name`."""
    return isinstance(_find(decode_text(name)), Changeable | Threshold)


def _pairs(args: Args) -> list[tuple[str, str]]:
    if len(args) % 2:
        raise CommandSyntaxError
    return [
        (decode_text(name), decode_text(value)) for name, value in zip(args[2::2], args[3::2], strict=True)
    ]


def parse_set(args: Args, *, is_forwarded: bool = False) -> Wanted:
    """Return the parameters to set. If several are wrong, raise the error that Redis reports first."""
    found: Wanted = []
    first_error: CommandError | None = None
    for name, value in _pairs(args):
        parameter = _HASHED_PASSWORD if is_forwarded and name == HASHED_PASSWORD else _find(name)
        if parameter is None:
            raise first_error or CommandError(
                f"ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
            )
        if first_error is None and parameter.immutable:
            first_error = _failed(name, "can't set immutable config")
        if first_error is None and any(parameter is other for _, other, _ in found):
            first_error = _failed(name, "duplicate parameter")
        found.append((name.lower(), parameter, value))
    if first_error is not None:
        raise first_error
    return found


def divided(wanted: Wanted) -> tuple[Wanted, Wanted]:
    """Return the parameters that are settings, and those that have a table or a user for all shards."""
    own = [each for each in wanted if not _is_shared(each[1])]
    shared = [each for each in wanted if _is_shared(each[1])]
    return own, shared


def _is_shared(parameter: Parameter | None) -> bool:
    return isinstance(parameter, EventClasses | Password | Threshold)


def sets_shared(args: Args) -> bool:
    """Return whether a CONFIG SET names a parameter that all shards share."""
    return any(_is_shared(_find(decode_text(name))) for name in args[2::2])


def sets_cluster_setting(args: Args) -> bool:
    """Return whether a CONFIG SET changes `Tables.cluster_settings`, from the level that has that table."""
    for name, value in zip(args[2::2], args[3::2], strict=False):
        parameter = _find(decode_text(name))
        if is_cluster_setting(parameter) or (isinstance(parameter, Password) and not value):
            return True
    return False


def is_cluster_setting(parameter: Parameter | None) -> bool:
    return isinstance(parameter, Changeable) and parameter.belongs_to_cluster and not _is_shared(parameter)


def changes_of(settings: Settings, own: Wanted) -> dict[str, object]:
    """Return the new values of the settings, by `section.key`. Raises CommandError."""
    changes: dict[str, object] = {}
    for name, parameter, text in own:
        try:
            if isinstance(parameter, Changeable):
                changes |= parameter.changes(text, settings)
            else:
                parameter.must_be(text, settings)
        except InvalidParameter as refused:
            raise _failed(name, str(refused)) from None
    return changes


def logged_item(shared: Wanted) -> Args:
    """Return the log item that sets shared parameters; empty if there are none. Raises CommandError."""
    words: Args = []
    subcommand = b"THRESHOLDS"
    for name, parameter, text in shared:
        try:
            if isinstance(parameter, Threshold):
                words += ALIASES.get(name, name).encode(), b"%d" % parameter.parse(text)
            elif isinstance(parameter, EventClasses):
                words += name.encode(), parameter.checked(text).encode()
                subcommand = b"CONFIG"
        except InvalidParameter as refused:
            raise _failed(name, str(refused)) from None
    for name, parameter, text in shared:
        if isinstance(parameter, Password):
            if words:
                raise _failed(name, "it cannot be set together with encoding limits or keyspace events")
            return [b"ACL", b"SETUSER", DEFAULT_NAME, *parameter.rule(text)]
    return [b"IRONKV", subcommand, *words] if words else []


def is_logged_item(args: Args) -> bool:
    """Return whether a request does nothing but what `logged_item` may do."""
    if args[:4] == [b"ACL", b"SETUSER", DEFAULT_NAME, b"resetpass"]:
        return len(args) == 5 and (args[4] == b"nopass" or args[4].startswith(b"#"))
    return args[:2] in ([b"IRONKV", b"THRESHOLDS"], [b"IRONKV", b"CONFIG"])


def _failed(name: str, why: str) -> CommandError:
    return CommandError(f"ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")
