"""Slows the purge of expired keys, so that a test with a few keys meets keys that wait to be freed."""

import pytest

from ironkv.state.machine import state_machine


def limit_purges(patch: pytest.MonkeyPatch, maximum: int) -> None:
    """Let each entry free at most `maximum` expired keys and fields, whatever it contains."""
    patch.setattr(state_machine, "PURGE_MAX", maximum)
    patch.setattr(state_machine, "PURGE_BEFORE_WRITES", maximum)
    patch.setattr(state_machine, "PURGE_PER_TTL", 0)
