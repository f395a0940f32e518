"""Live settings: applies the changes of CONFIG SET to the components that keep copies of settings."""

from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING

from ironkv.errors import CommandError

if TYPE_CHECKING:
    from ironkv.config.settings import Settings


class LiveSettings:
    """Callbacks that run when a setting changes. Most settings need none, as they are read at each use."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._callbacks: dict[Callable[[], None], set[str]] = {}
        """Names of the settings that each callback watches, in the order of registration."""
        self.changed: set[str] = set()
        """Names of the settings that CONFIG SET has changed, for CONFIG REWRITE."""

    def on_change(self, apply: Callable[[], None], *names: str) -> None:
        """Call `apply` whenever one of these settings has changed. It may raise CommandError."""
        self._callbacks.setdefault(apply, set()).update(names)

    def apply_and_watch(self, apply: Callable[[], None], *names: str) -> None:
        """Call `apply` now, and again whenever one of these settings has changed."""
        apply()
        self.on_change(apply, *names)

    def change(self, changes: Mapping[str, object]) -> None:
        """Change settings and run their callbacks. Raises IronKVError, and then changes nothing."""
        before = {name: self._settings.value(name) for name in changes}
        self._settings.change(changes)
        try:
            self._apply(changes)
        except CommandError:
            self._settings.change(before)
            self._apply(before)
            raise
        self.changed.update(changes)

    def _apply(self, names: Collection[str]) -> None:
        for apply, watched in self._callbacks.items():
            if not watched.isdisjoint(names):
                apply()
