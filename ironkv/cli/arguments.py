"""Parts of the command line that the subcommands share: the parser class, common options, argument types."""

import argparse
import contextlib
import difflib
import os
import re
import sys
import textwrap
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, date, datetime, time, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Final, NoReturn

from ironkv import exit_status
from ironkv.system.redaction import without_secrets
from ironkv.version import full_version

# `ironkv --help` must not pay for these imports.
lazy from ironkv.config import archive_url
lazy from ironkv.system.user_input import InputError, expanded, without_line_break

if TYPE_CHECKING:
    from _typeshed import SupportsWrite

type Commands = argparse._SubParsersAction[CommandLineParser]
type Run = Callable[[argparse.Namespace], int]

STANDARD_STREAM: Final = "-"
"""File name that means standard input or standard output."""


class _Formatter(argparse.HelpFormatter):
    """Help formatter that wraps paragraphs, and keeps those with indented lines as they are."""

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        return "\n\n".join(
            each if "\n  " in each else textwrap.fill(each, min(width, 110), break_on_hyphens=False)
            for each in text.split("\n\n")
        )


class CommandLineParser(argparse.ArgumentParser):
    """Parser with --help and --version, which reports wrong usage in one line and with status 64."""

    def __init__(self, prog: str, description: str = "", epilog: str = "", **_inherited: object) -> None:
        # A later option may take -h for the host, as in redis-cli: hence "resolve".
        super().__init__(
            prog, description=description, epilog=epilog, formatter_class=_Formatter,
            conflict_handler="resolve", add_help=False, allow_abbrev=False,
        )  # fmt: skip
        self.add_argument("-h", "--help", action="help", help="show this help and exit")
        self.add_argument(
            "--version",
            action="version",
            version=f"ironkv {full_version()}",
            help="show the version and exit",
        )
        self.set_defaults(program=prog)

    def parse_words(self, words: Sequence[str]) -> argparse.Namespace:
        """Parse a command line. Raises SystemExit after --help, --version or the message about an error."""
        options, unknown = self.parse_known_args(words)
        if unknown:
            # Values are left out: one may be a password, and the output of a scheduled job is stored.
            flags = exit_status.flags_among(unknown)
            what = f"unknown option {' '.join(flags)}" if flags else "too many arguments"
            CommandLineParser(prog=options.program).error(what)
        vars(options).setdefault("json", False)
        return options

    def _print_message(self, message: str, file: SupportsWrite[str] | None = None) -> None:
        with contextlib.suppress(OSError):  # | head; later versions of argparse do this themselves
            super()._print_message(message, file)

    def _check_value(self, action: argparse.Action, value: object) -> None:
        if action.choices is not None and value not in action.choices:
            choices = [*map(str, action.choices)]
            hint = suggestion(str(value), choices) or f": choose from {', '.join(choices)}"
            raise argparse.ArgumentError(action, f"invalid choice {without_secrets(str(value))!r}{hint}")

    def error(self, message: str) -> NoReturn:
        message = re.sub("ignored explicit argument .*", "takes no value", message)  # --askpass=PASSWORD
        self.exit(exit_status.USAGE, f"{self.prog}: error: {one_line(message)} (see `{self.prog} --help`)\n")


def add_command(
    commands: Commands, name: str, summary: str, run: Run | None = None
) -> argparse.ArgumentParser:
    """Add a subcommand, and return its parser. `summary` is a sentence without its period."""
    parser = commands.add_parser(name, help=summary, description=f"{summary}.")
    if run is not None:
        parser.set_defaults(run=run)
    return parser


def add_json(parser: argparse.ArgumentParser) -> None:
    # Without a default: that of a nested subcommand would undo `ironkv members --json add`.
    parser.add_argument(
        "--json", action="store_true", default=argparse.SUPPRESS, help="print the result as JSON"
    )


def commentary(options: argparse.Namespace) -> contextlib.AbstractContextManager[object]:
    """Return a context for printing lines for people. With --json they go to stderr."""
    return contextlib.redirect_stdout(sys.stderr if options.json else sys.stdout)


def add_replay_options(parser: argparse.ArgumentParser, *, of_directory: bool = True) -> None:
    """Add the options that choose which commands in the log of an archive or a directory are applied."""
    parser.add_argument(
        "--history",
        action="append",
        default=[],
        metavar="ID",
        help="with the URL of an archive: the history to read, if several are possible",
    )
    parser.add_argument(
        "--without",
        type=log_positions,
        action="extend",
        default=[],
        metavar="ENTRY[:N[-M]]",
        help="replay the log without these commands, numbered as by `ironkv dump --log`; may be repeated",
    )
    up_to = parser.add_mutually_exclusive_group()
    up_to.add_argument(
        "--at",
        type=log_point,
        metavar="ENTRY[:N]|TIME",
        help="use the data as it was after this log entry, after its Nth command, or at this time",
    )
    if of_directory:
        up_to.add_argument(
            "--certain",
            action="store_true",
            help="use only log entries that are known to be committed; the last acknowledged writes may be "
            "missing",
        )


def add_quiet(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-q", "--quiet", action="store_true", help="do not show progress")


def add_directory(parser: argparse.ArgumentParser, *, or_copy: bool = False) -> None:
    """Add the argument `directory`. With `or_copy`, it may be a backup file, or a URL, which is a str."""
    what = "data directory of a stopped node" + (", backup file, or URL of an archive" if or_copy else "")
    parser.add_argument(
        "directory",
        type=or_url(path) if or_copy else path,
        metavar="DIR",
        help=f"{what}; --dir DIR works too",
    )


def add_identities(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "-i", "--identity", type=path, action="append", default=[], metavar="FILE",
        help="decrypt with the private key (age or SSH) in this file; may be repeated",
    )  # fmt: skip


def one_line(message: str) -> str:
    """Escape the line breaks and other control characters that a message may quote from its input."""
    return "".join(each if each.isprintable() else ascii(each)[1:-1] for each in message)


def suggestion(word: str, known: Iterable[str]) -> str:
    """Return ": did you mean …?" for a misspelled word, or an empty string if no known word is similar."""
    similar = difflib.get_close_matches(word, known, 1)
    return f": did you mean {similar[0]!r}?" if similar else ""


# Argument types. Their messages follow "argument --port:".


def integer(lowest: int, highest: int) -> Callable[[str], int]:
    """Return the type of a decimal integer from `lowest` to `highest`."""

    def checked(text: str) -> int:
        if not re.fullmatch("[0-9]{1,19}", text) or not lowest <= int(text) <= highest:
            limits = f"from {lowest} to {highest}" if highest < 1 << 32 else f"of at least {lowest}"
            raise argparse.ArgumentTypeError(f"must be an integer {limits}")
        return int(text)

    return checked


port: Final = integer(1, 65535)
index: Final = integer(0, 1 << 62)
"""Type of a log index or a term."""


class UnixMs(int):
    """A time in Unix ms, in an argument that could also have been a log index."""


TIME_FORMS: Final = (
    "a time such as 10:15, 10:15:30.5, '2026-11-23 10:15' or 2026-11-23T10:15:00Z, which is local unless it "
    "ends with Z or an offset such as +01:00, a date such as 2026-11-23 for its 00:00, or Unix milliseconds"
)
_time_of = re.compile(
    r"(?:(\d{4}-\d\d-\d\d)[T ])?(\d\d?:\d\d(?::\d\d(?:[.,]\d{1,9})?)?(?:Z|[+-]\d\d:[0-5]\d)?)", re.ASCII
).fullmatch
"""`fromisoformat` alone accepts more: it reads `14.01` as 14:00, and the end of `10-15` as a time zone."""


def index_or_time(text: str, indexes: str = "a log index such as 4711") -> int:
    """Parse a log index such as `4711`, or a time such as `2026-11-23T10:15:00Z`.

    A time is returned as a `UnixMs`, the integer type for milliseconds since 1970. A number of 10^11 or more
    is taken as such a time, too. A time of day, such as `01:52` or `01:52:10Z`, is the last such moment.
    `indexes` describes the other accepted forms, for the message about an invalid text.
    """
    if re.fullmatch("[0-9]{1,19}", text):
        return int(text) if int(text) < 10**11 else UnixMs(min(int(text), (1 << 62) - 1))
    try:
        moment = _moment(text)
        is_ambiguous = moment.replace(fold=0).timestamp() != moment.replace(fold=1).timestamp()
        since_epoch = moment.astimezone(UTC) - datetime.fromtimestamp(0, UTC)
    except ValueError, OverflowError:
        raise argparse.ArgumentTypeError(f"must be {indexes}, {TIME_FORMS}") from None
    if is_ambiguous:
        raise argparse.ArgumentTypeError(
            "the clocks were changed at this local time, so it exists twice or not at all: add Z or an "
            "offset such as +01:00"
        )
    return UnixMs(since_epoch // timedelta(milliseconds=1))  # a float could lose a millisecond


class WithinEntry(int):
    """The index of a log entry, of which only the commands up to `position` are wanted."""

    position: int


def log_point(text: str) -> int:
    """Parse what `index_or_time` does, or a command such as `4711:5`, which becomes a `WithinEntry`.

    Text that could be both, such as `10:15`, is a time of day.
    """
    found = re.fullmatch(r"([0-9]{1,11}):([1-9][0-9]{0,6})", text)
    if found is None or re.fullmatch("([01]?[0-9]|2[0-3]):[0-5][0-9]", text):
        return index_or_time(text, "a log index such as 4711, 4711:5 for its fifth command")
    point = WithinEntry(found[1])
    point.position = int(found[2])
    return point


def _moment(text: str) -> datetime:
    """Parse a time, whose date may be missing, or a date alone. Raises ValueError."""
    if re.fullmatch(r"\d{4}-\d\d-\d\d", text):
        return datetime.fromisoformat(text)
    found = _time_of(text)
    if found is None:
        raise ValueError(text)
    day, clock = found.groups()
    of_day = time.fromisoformat(f"0{clock}" if clock[1] == ":" else clock)
    if day:
        return datetime.combine(date.fromisoformat(day), of_day)
    now = datetime.now(of_day.tzinfo)
    moment = datetime.combine(now.date(), of_day)
    return moment if moment <= now else moment - timedelta(days=1)


def log_positions(text: str) -> list[tuple[int, int]]:
    """Parse `4711:2-3`, two commands of entry 4711, into [(4711, 2), (4711, 3)]. `4711` gives [(4711, 0)].

    A trailing `?` is ignored. `ironkv dump --log` prints it after an entry that may not be committed.
    """
    if found := re.fullmatch(r"([0-9]{1,18})(?::([1-9][0-9]{0,6})(?:-([0-9]{1,7}))?)?\??", text):
        first = int(found[2] or 0)
        last = int(found[3] or first)
        if first <= last:
            return [(int(found[1]), position) for position in range(first, last + 1)]
    raise argparse.ArgumentTypeError(
        "must be a log index such as 4711, 4711:2 for its second command, or 4711:2-9 for several commands"
    )


def seconds(text: str) -> float:
    if not re.fullmatch(r"[0-9]{0,6}\.?[0-9]{1,6}", text) or not float(text):
        raise argparse.ArgumentTypeError("must be a positive number of seconds")
    return float(text)


def name(text: str) -> str:
    """Check the name of a node, a cluster or a host."""
    if not text or not text.isprintable() or " " in text:
        raise argparse.ArgumentTypeError("must be a name without spaces or control characters")
    return text


def path(text: str) -> Path:
    """Check the name of a file or directory. Path("") would be the working directory."""
    if not text or "\0" in text:
        raise argparse.ArgumentTypeError("must be a path")
    return Path(file_name(text))


def file_name(text: str) -> str:
    """Check a path that stays a string, and may be empty. A shell leaves the `~` in `--dir=~/shop`."""
    try:
        return expanded(text) if text.startswith("~") else text
    except InputError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def password(text: str) -> str:
    try:
        return without_line_break(text, "the password")
    except InputError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def path_or_stream(text: str) -> Path | None:
    """Check the name of a file. None stands for `-`, so `./-` still names a file."""
    return None if text == STANDARD_STREAM else path(text)


def url(text: str) -> str:
    """Check the URL of an archive."""
    try:
        return archive_url.normalized(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def or_url(other: Callable[[str], object]) -> Callable[[str], object]:
    """Return the type of an argument that is the URL of an archive, or else has the type `other`."""

    def checked(text: str) -> object:
        return url(text) if archive_url.is_url(text) else other(text)

    return checked


class Once(argparse.Action):
    """Option that selects data, and is refused when it is repeated. By default, only the last would count."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        options: argparse.Namespace,
        value: object,
        flag: str | None = None,
    ) -> None:
        if getattr(options, self.dest) is not None:
            raise argparse.ArgumentError(self, "may be given only once. Run the command once for each value")
        setattr(options, self.dest, value)


class NodeDirectories(argparse.Action):
    """Repeatable option `ID=DIR`, whose value is a dictionary of directories by node id."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        options: argparse.Namespace,
        text: object,
        flag: str | None = None,
    ) -> None:
        nodes: dict[str, Path] = getattr(options, self.dest) or {}
        node, _, directory = str(text).partition("=")
        try:
            node, new = name(node), path(directory)
        except argparse.ArgumentTypeError as error:
            why = (
                f"{directory} {error}" if directory.startswith("~") and node else "must have the form ID=DIR"
            )
            raise argparse.ArgumentError(self, why) from None
        here = _real(new)
        others = [_real(each) for each in nodes.values()]
        if node in nodes or here in others:
            raise argparse.ArgumentError(self, "each id and each directory may be given only once")
        if any(here in other.parents or other in here.parents for other in others):
            raise argparse.ArgumentError(self, "a directory cannot be inside another one")
        setattr(options, self.dest, {**nodes, node: new})


def _real(path: Path) -> Path:
    return Path(os.path.realpath(path))  # `Path.resolve` raises RuntimeError for a loop of links
