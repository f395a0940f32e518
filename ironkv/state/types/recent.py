"""LRU caches for pure functions, such as option parsers, that can all be cleared with one call.

The small objects in these caches are allocated between those of the keys. After the keys are deleted, one
cached object can keep a whole arena of Python's allocator from being returned to the operating system. So a
node clears all these caches when it returns memory (`features.memory.defragmenter`).
"""

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, cast

clearers: Final[list[Callable[[], None]]] = []
"""The function that clears each cache."""


def recent[F: Callable[..., Any]](maximum: int | None) -> Callable[[F], F]:
    """Return a decorator that keeps up to `maximum` results of a pure function, or all of them."""

    def decorate(function: F) -> F:
        cached = lru_cache(maximum)(function)
        clearers.append(cached.cache_clear)
        return cast(F, cached)

    return decorate


def forget_recent() -> None:
    """Clear all caches."""
    for clear in clearers:
        clear()
