"""Caches of recent results, such as the parsed options that most requests repeat.

Their small objects lie between those of the keys, and each holds an arena of the allocator after the keys are
gone. So an emptied node clears all of them (`features.memory.defragmenter`).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])

clearers: Final[list[Callable[[], None]]] = []
"""The function that clears each cache."""


def recent(maximum: int | None) -> Callable[[F], F]:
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
