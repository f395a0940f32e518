"""Random numbers, replaced in every module of a node.

The modules are searched for these names, so a new use of chance cannot make a seed unrepeatable.
"""

import contextlib
import random
import secrets
import sys
from collections.abc import Iterator, Mapping
from types import SimpleNamespace
from typing import Final
from unittest import mock

NOT_IN_A_NODE: Final = ("cli", "client", "http", "local", "testing")
"""Packages below `ironkv` that keep the real random numbers."""


def replacements(seed: int) -> Mapping[object, object]:
    """Return the replacement for each module and function that depends on more than the seed."""
    chance = random.Random(seed)
    numbers = {
        "randbits": chance.getrandbits,
        "token_bytes": chance.randbytes,
        "token_hex": lambda size: chance.randbytes(size).hex(),
    }
    draws = {name: getattr(chance, name) for name in dir(chance) if name in random.__all__}
    generators = SimpleNamespace(
        Random=lambda *given: random.Random(*(given or (chance.getrandbits(64),))),
        SystemRandom=lambda: chance,
        **draws,
    )
    found: dict[object, object] = {random: generators}
    found[secrets] = SimpleNamespace(**{**vars(secrets), **numbers})
    for module, named in ((secrets, numbers), (random, draws)):
        found |= {getattr(module, name): function for name, function in named.items()}
    return found


@contextlib.contextmanager
def replaced(by: Mapping[object, object]) -> Iterator[None]:
    """Replace the objects during the block, under whatever name a module has imported them."""
    by_identity = {id(real): other for real, other in by.items()}
    with contextlib.ExitStack() as stack:
        for title, module in [*sys.modules.items()]:
            if title.startswith("ironkv.") and title.split(".")[1] not in NOT_IN_A_NODE:
                for name, value in [*vars(module).items()]:
                    if id(value) in by_identity:
                        stack.enter_context(mock.patch.object(module, name, by_identity[id(value)]))
        yield
