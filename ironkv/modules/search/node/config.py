"""FT.CONFIG GET and FT.CONFIG SET, the older interface to the search settings.

Each option is another name for a CONFIG directive. For example, TIMEOUT is `search-timeout`.
`config.directives` defines whether a directive changes a setting, is ignored, or must keep its default value.
A change of a setting runs as the CONFIG SET of that directive, and so reaches all nodes.
"""

from typing import Final

from ironkv.config.directives import UNSUPPORTED, directive_of_option, settings_of_option
from ironkv.config.parameters import PARAMETERS, InvalidParameter
from ironkv.config.settings import ALL_RESULTS
from ironkv.errors import CommandError
from ironkv.features.management.config import ConfigCommands
from ironkv.modules.search.state.indexer import indexer_of
from ironkv.modules.search.state.literals import shown
from ironkv.resp.replies import OK, ByProtocol, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.table import Args, Command, find

SHOWN_OPTIONS: Final = [
    "CURSOR_MAX_IDLE",
    "DEFAULT_DIALECT",
    "DEFAULT_SCORER",
    "MAXAGGREGATERESULTS",
    "MAXSEARCHRESULTS",
    "MINPREFIX",
    "MINSTEMLEN",
    "TIMEOUT",
]
"""The options that have a value here."""


class SearchConfig(Feature):
    """The settings of search."""

    def __init__(self, server: Server, config: ConfigCommands) -> None:
        super().__init__(server)
        indexer_of(self.keyspace).settings = self.settings.search
        self._config = config
        self.route(self._run_set, lambda command: command.name == "FT.CONFIG|SET")

    @serves("FT.CONFIG|GET")
    def get(self, client: Client, args: Args) -> Reply:
        """Return one option, or all for `*`: FT.CONFIG GET option."""
        wanted = shown(args[2]).upper()
        values = {name.encode(): self._value_of(name) for name in SHOWN_OPTIONS if wanted in ("*", name)}
        return ByProtocol([[*pair] for pair in values.items()], values)

    def _value_of(self, option: str) -> bytes:
        directive = directive_of_option(option)
        assert directive is not None
        if directive in UNSUPPORTED:
            harmless, _ = UNSUPPORTED[directive]
            return harmless[0].upper().encode()
        text = PARAMETERS[directive].read(self.settings)
        return b"unlimited" if option.endswith("RESULTS") and int(text) == ALL_RESULTS else text.encode()

    def _run_set(self, client: Client, command: Command, args: Args) -> bool:
        """Run FT.CONFIG SET as a CONFIG SET, which may wait or be forwarded. This is an `Executor`."""
        loop = self.server.loop
        try:
            request = _as_config_set(args)
        except CommandError:  # `set` replies with the error
            request = []
        if not request:
            return loop.run_local(client, command, args)
        return loop.executor_table.executors["CONFIG|SET"](client, find(request), request)

    @serves("FT.CONFIG|SET")
    def set(self, client: Client, args: Args) -> Reply:
        """Change an option: FT.CONFIG SET option value."""
        request = _as_config_set(args)
        return self._config.config_set(client, request) if request else OK


def _as_config_set(args: Args) -> Args:
    """Return the CONFIG SET for an FT.CONFIG SET; empty if the option has no effect. Raises CommandError."""
    directive = directive_of_option(shown(args[2]))
    if directive is None or not directive.startswith("search-"):
        raise CommandError("Invalid option")
    try:
        changes = settings_of_option(directive, shown(args[3]))
    except InvalidParameter as refused:
        raise CommandError(f"ERR FT.CONFIG SET failed - {refused}") from None
    return [b"CONFIG", b"SET", directive.encode(), args[3]] if changes else []
