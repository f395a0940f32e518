"""Reference of the program `ironkv`, from its parser.

It does not use argparse's own formatting, which differs between versions of Python.
"""

import argparse
import textwrap
from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping

from ironkv import exit_status
from ironkv.cli.parser import GROUPS, build_parser
from tools.docs.markdown import code, escaped, table

HEAD = """\
# Command line

The program `ironkv` contains the server, the proxy and all tools. Every command accepts `--version` and
`--help`, which often has more examples than this page. `-` in place of a file name means standard input or
standard output. The programs `ironkv-server`, `ironkv-dump` and `ironkv-compact` are aliases for
`ironkv serve`, `ironkv dump` and `ironkv compact`."""
CONNECTION = "connection"
"""Title of the argument group that all commands which talk to a node share."""
COMMON = frozenset({"print the result as JSON", "do not ask for confirmation", "do not show progress"})
"""Help of the options that many commands have. The page explains them once, and each synopsis names them."""
REPEATED = 3
"""Number of commands with the same option from which the page explains that option only once."""
SHORT_HELP = 60
"""Characters up to which an option's help is repeated anyway, because a link would be no shorter."""

GUIDES = {
    "proxy": "[The proxy](proxy.md)",
    "init": "[Run in production](production.md#start-the-cluster)",
    "install": "[Run in production](production.md#start-the-cluster)",
    "queues": "[Look at the jobs](jobs.md)",
    "shards": "[Shards](../ironkv/modules/shards/README.md)",
    "backup": "[Take a backup](backup.md#take-a-backup)",
    "archive": "[Back up continuously](backup.md#back-up-continuously)",
    "migrate": "[Migrate from Redis](migration.md)",
    "verify": "[Offline tools](offline-tools.md#verify-data-directories)",
}
"""Commands whose examples are in a guide. The page links to the guide instead of repeating them."""
PROCEDURES = {
    "archive accept": "[Copies of the disks](backup.md#copies-of-the-disks)",
    "restore": "[Back up and restore](backup.md#restore-a-backup), and for shards "
    "[their own guide](../ironkv/modules/shards/README.md#back-up-and-restore)",
    "dump": "[Offline tools](offline-tools.md#inspect-a-data-directory)",
    "recover": "[When a majority is lost for good](repair.md#when-a-majority-is-lost-for-good)",
    "skip": "[When one entry stops every node](repair.md#when-one-entry-stops-every-node)",
    "relocate": "[Change all addresses](members.md#change-all-addresses)",
}
"""Commands whose help retells a guide. Of that text, the page keeps only what it says of the exit status."""

type Option = tuple[str, str | None]
"""An option as it is typed, and its help."""

ENVIRONMENT = """\
## Connection from the environment

With `--dir` and the folder of `ironkv init`, a command connects as `admin`, unless you name another user. \
On a machine that `ironkv install` has set up, so does a command of root that has neither an address nor \
`IRONKV_ENDPOINTS`. If that variable lists other nodes than the folder, the login in the environment is \
ignored.

Otherwise set these variables once, and every command connects to the same cluster without further options:

```bash
export IRONKV_ENDPOINTS=node1,node2,node3 IRONKV_CACERT=/etc/ironkv/ca.pem
export IRONKV_USER=monitor IRONKV_PASSWORD=$(cat monitor.secret)
```

| variable | overridden by | meaning |
| --- | --- | --- |
| `IRONKV_ENDPOINTS` | any address, or `--dir` | nodes as `HOST[:PORT]`, separated by commas. \
`rediss://HOST[:PORT]` turns TLS on |
| `IRONKV_USER` | `--user` | user to authenticate as |
| `IRONKV_PASSWORD`, or else `REDISCLI_AUTH` | `-a`, `--askpass` | password of the user |
| `IRONKV_CACERT` | `--cacert` | trusted certificate authorities. Turns TLS on |
| `IRONKV_CERT` | `--cert` | client certificate. Turns TLS on |
| `IRONKV_KEY` | `--key` | private key of the client certificate |
| `IRONKV_SNI` | `--sni` | name to expect in the certificates |

Any other command without an address connects to 127.0.0.1:6379. If that is a stopped node of the local \
cluster in the working directory, the command uses the other nodes of that cluster.

A command uses the first listed node that knows a leader, or else the first one that answers. It asks each \
node with INFO, and skips a node that is silent for 3 seconds.
With shards, list the nodes of one shard only, because `ironkv members` acts on the shard of the node that \
answers.

Each option overrides only its own variable. For example, `ironkv snapshot -h node2` connects to \
`node2:6379` with the login and TLS of the environment, and `--no-tls` turns TLS off for one command.
With `--dir`, and for `ironkv cluster`, only the user and the password come from the environment. \
`ironkv proxy` reads all variables except those two. `ironkv serve` reads none of them, and an empty \
variable counts as unset.

When a message recommends a command, the tool adds the connection options of its own command line, so you \
can run the command as printed. A password is never printed: `--askpass` takes the place of `-a`."""


def text() -> str:
    """Return the page."""
    program = build_parser()
    commands = _subcommands(program)
    common = {action.help: action for action in _actions(program) if action.help in COMMON}
    connection = _connection(commands["status"])
    repeated = _repeated(program, connection)
    sections = {
        "[common options](#common-options)": repeated.keys(),
        "[connection options](#connection-options)": {_option(action) for action in connection},
    }
    rows = [(f"[`{e.name}`](#ironkv-{e.name})", e.summary) for group in GROUPS.values() for e in group]
    parts = [
        HEAD,
        table(("command", "purpose"), rows),
        "## Common options",
        "A command accepts each of these options if the option appears in the command's synopsis or table.",
        _options([*common.values(), *repeated.values()]),
        "## Connection options",
        "Commands with `[CONNECTION]` in their synopsis connect to a running node. They accept these "
        "options, which work as in redis-cli.",
        _options(connection),
        ENVIRONMENT,
        "## Exit statuses",
        "All commands use the same exit statuses, which follow `sysexits.h`. The systemd unit does not "
        "restart a node that exits with status 64, 66, 70 or 77, because an operator must fix the cause "
        "first.",
        table(("status", "meaning"), ((str(status), why) for status, why in exit_status.MEANINGS.items())),
    ]
    for name, parser in commands.items():
        parts += _command(["ironkv", name], parser, sections)
    return "\n\n".join(parts)


def _command(
    words: list[str], parser: argparse.ArgumentParser, sections: Mapping[str, Container[Option]]
) -> Iterator[str]:
    """Yield the section of a command. `sections` has the options that other sections explain, by link."""
    shared = _connection(parser)
    nested = _subcommands(parser)
    own = [action for action in parser._actions if action not in shared and _is_listed(action)]
    explained = [action for action in own if action.help not in COMMON]
    usage = [*words, *(_synopsis(each) for each in own if each.required or not each.option_strings)]
    usage += ["[COMMAND]"] * bool(nested) + ["[CONNECTION]"] * bool(shared)
    usage += [f"[{action.option_strings[-1]}]" for action in own if action.help in COMMON]
    usage += ["[OPTION ...]"] * any(action.option_strings for action in explained)
    yield f"{'#' * len(words)} {' '.join(words)}"
    yield from _paragraphs(parser.description)
    yield code(" ".join(usage), "text")
    if explained:
        yield _own_options(explained, sections)
    yield from _epilog(" ".join(words[1:]), parser.epilog or "")
    for name, each in nested.items():
        yield from _command([*words, name], each, sections)


def _epilog(command: str, help_text: str) -> Iterator[str]:
    """Yield the end of a command's help, with a link in place of the paragraphs that a guide has."""
    paragraphs = help_text.strip().split("\n\n")
    if command in PROCEDURES:
        paragraphs = [each for each in paragraphs if "exit status" in each]
    elif command in GUIDES:
        paragraphs = [each for each in paragraphs if not each.startswith("example")]
    yield from _paragraphs("\n\n".join(paragraphs))
    if guide := (GUIDES | PROCEDURES).get(command):
        yield f"See {guide}."


def _is_listed(action: argparse.Action) -> bool:
    skipped = (argparse._HelpAction, argparse._VersionAction, argparse._SubParsersAction)
    return not isinstance(action, skipped) and action.help != argparse.SUPPRESS


def _option(action: argparse.Action) -> Option:
    return _synopsis(action), action.help


def _repeated(
    program: argparse.ArgumentParser, connection: Iterable[argparse.Action]
) -> dict[Option, argparse.Action]:
    """Return the options with a long help that several commands have, except for those of the connection."""
    of_connection = {_option(action) for action in connection}
    actions = [
        action
        for action in _actions(program)
        if action.option_strings and _is_listed(action) and len(action.help or "") > SHORT_HELP
    ]
    counts = Counter(map(_option, actions))
    return {
        option: action
        for action in actions
        if counts[option := _option(action)] >= REPEATED and option not in of_connection
    }


def _subcommands(parser: argparse.ArgumentParser) -> dict[str, argparse.ArgumentParser]:
    return next((e.choices for e in parser._actions if isinstance(e, argparse._SubParsersAction)), {})


def _actions(parser: argparse.ArgumentParser) -> Iterator[argparse.Action]:
    """Yield the arguments of a command and of all its subcommands."""
    yield from parser._actions
    for nested in _subcommands(parser).values():
        yield from _actions(nested)


def _connection(parser: argparse.ArgumentParser) -> list[argparse.Action]:
    return next((group._group_actions for group in parser._action_groups if group.title == CONNECTION), [])


def _options(actions: Iterable[argparse.Action]) -> str:
    return table(("argument", "meaning"), map(_row, actions))


def _own_options(actions: list[argparse.Action], sections: Mapping[str, Container[Option]]) -> str:
    """Return a command's table, which ends with one row for the options of each other section.

    That row has every spelling, because tests/stability/test_names.py reads the options from the tables.
    """
    rows = [_row(each) for each in actions if not any(_option(each) in known for known in sections.values())]
    for link, known in sections.items():
        if names := [name for each in actions if _option(each) in known for name in each.option_strings]:
            rows.append((f"`{', '.join(names)}`", f"see {link}"))
    return table(("argument", "meaning"), rows)


def _row(action: argparse.Action) -> tuple[str, str]:
    return f"`{_synopsis(action)}`", escaped((action.help or "") % vars(action))


def _synopsis(action: argparse.Action) -> str:
    """Return an argument as it is typed, such as `-p, --port PORT`."""
    choices = "{" + ",".join(map(str, action.choices)) + "}" if action.choices else ""
    value = str(action.metavar or choices or action.dest.upper())
    form = {0: "", "?": "[{0}]", "*": "[{0} ...]", "+": "{0} [{0} ...]"}.get(action.nargs or 0, "{0}")
    value = value if action.nargs is None else form.format(value)
    return f"{', '.join(action.option_strings)} {value}".strip()


def _paragraphs(help_text: str | None) -> Iterator[str]:
    """Yield the paragraphs of a help text. One with indented lines is a title and a block of code."""
    for paragraph in filter(None, (help_text or "").strip().split("\n\n")):
        if "\n  " in paragraph:
            title, _, body = paragraph.partition("\n")
            yield title[0].upper() + title[1:]
            yield code(textwrap.dedent(body), "text")
        else:
            yield escaped(" ".join(paragraph.split()))
