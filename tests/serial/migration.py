"""Model of IRONKV FOLLOW, which Redis does not have, for a source without keys."""

from collections.abc import Callable
from typing import Any

from ironkv.modules.migration.commands.follow import SOURCE, EffectKind
from ironkv.modules.migration.state.migration import Phase
from tests.serial.matching import Logged


class Migration:
    """State of the migration at a place of the log."""

    def __init__(self, is_empty: Callable[[], bool], clear: Callable[[], object]) -> None:
        """Begin without a migration. The two functions examine and delete the keys of the replay."""
        self._is_empty = is_empty
        self._clear = clear
        self._phase: Phase | None = None
        self._number = 0
        self._token = b""
        self._index = 0
        self.refuses_commands = False
        """Whether clients' commands are refused. The state in front of an entry decides for all of it."""

    @property
    def is_on(self) -> bool:
        """Whether a migration is under way, so that scripts cannot write, and no key expires."""
        return self._phase is not None

    def reach(self, logged: Logged) -> None:
        """Go on to an item of the log."""
        if logged.index != self._index:
            self._index = logged.index
            self.refuses_commands = self.is_on

    def command(self, logged: Logged) -> bool:
        """Apply an IRONKV FOLLOW, and return whether it succeeds."""
        words = [word.upper() for word in logged.item[2:]]
        if words[0] != b"NO":
            if self._phase is Phase.STOPPED:
                self._number = logged.index
                self._token = b""
                self._phase = Phase.TRANSFER
            elif self._phase is None and self._is_empty():
                self._number = logged.index
                self._token = b""
                self._phase = Phase.CONNECTING
            return self.is_on
        if self.is_on and b"DISCARD" in words:
            self._clear()
            self._phase = None
        elif self._phase is Phase.FOLLOWING:
            self._phase = None
        return not self.is_on

    def effects(self, effects: list[Any]) -> None:
        """Apply what the leader has logged for the source."""
        for each in effects:
            if not isinstance(each, list) or self._phase in (None, Phase.STOPPED):
                continue
            if each[:3] == [SOURCE, EffectKind.BEGIN, self._number]:
                if self._phase is Phase.CONNECTING and not self._is_empty():
                    self._phase = Phase.STOPPED  # a write was logged together with IRONKV FOLLOW
                else:
                    self._clear()
                    self._token = each[3]
                    self._phase = Phase.TRANSFER
            elif each[:3] == [SOURCE, EffectKind.FOLLOW, self._token] and self._phase is Phase.TRANSFER:
                self._phase = Phase.FOLLOWING
