"""FT.CONFIG GET and FT.CONFIG SET, the older interface to the search settings.

Each option is another name for a CONFIG directive. For example, TIMEOUT is `search-timeout`.
`config.directives` defines whether a directive changes a setting, is ignored, or must keep its default value.
Like CONFIG SET, FT.CONFIG SET affects only this node.
"""

from typing import Final

from ironkv.config.directives import UNSUPPORTED, directive_of_option, settings_of_option
from ironkv.config.parameters import PARAMETERS, InvalidParameter
from ironkv.config.settings import ALL_RESULTS
from ironkv.errors import CommandError
from ironkv.modules.search.state.indexer import indexer_of
from ironkv.modules.search.state.literals import shown
from ironkv.resp.replies import OK, ByProtocol, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.table import Args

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
    """The settings of search on this node."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        indexer_of(self.keyspace).settings = self.settings.search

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

    @serves("FT.CONFIG|SET")
    def set(self, client: Client, args: Args) -> Reply:
        """Change an option: FT.CONFIG SET option value."""
        directive = directive_of_option(shown(args[2]))
        if directive is None or not directive.startswith("search-"):
            raise CommandError("Invalid option")
        try:
            self.server.live_settings.change(settings_of_option(directive, shown(args[3])))
        except InvalidParameter as refused:
            raise CommandError(f"ERR FT.CONFIG SET failed - {refused}") from None
        return OK
