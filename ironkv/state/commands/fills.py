"""Functions that predict to which keys a write adds elements, so that blocked clients can be served.

When the leader accepts an LPUSH to a list that a BLPOP is waiting for, it logs the pop directly after the
push, so that no other client can take the element in between. For that, it must know from the arguments alone
which keys a write *fills*. Each such command names one of these functions as `fills=` in its declaration.

A function gets the request, the index of its database, and the keys that clients are waiting for. It returns
the number of added elements for each (database, key). It must not raise, even if the request is malformed.
"""

from collections.abc import Collection
from typing import Final

from ironkv.errors import CommandError
from ironkv.state.commands.table import Args, Filled, Key, find

ANY_NUMBER: Final = 1 << 30
DIGITS_MAX: Final = 10
"""Digits of the longest database index. `int` raises ValueError for some thousand digits."""
SWAPPED_MAX: Final = 1_000
"""Maximum awaited keys that one SWAPDB visits. It is plain, so its cost must not grow with the clients."""


def first_key(args: Args, db_index: int, awaited: Collection[Key]) -> Filled:
    return {(db_index, args[1]): 1}


def second_key(args: Args, db_index: int, awaited: Collection[Key]) -> Filled:
    return {(db_index, args[2]): 1}


def pushed(args: Args, db_index: int, awaited: Collection[Key]) -> Filled:
    """Return the first key, which gets each further argument as an element."""
    return {(db_index, args[1]): len(args) - 2}


def stored(args: Args, db_index: int, awaited: Collection[Key]) -> Filled:
    """Return the keys after the first, which belong to a STORE option."""
    try:
        keys = find(args).key_args(args)
    except CommandError:
        return {}
    return {(db_index, key): 1 for key in keys[1:]}


def copied(args: Args, db_index: int, awaited: Collection[Key]) -> Filled:
    """Return the destination of COPY source destination [DB index] [REPLACE]."""
    for at in range(3, len(args) - 1):
        if args[at].upper() == b"DB":
            db_index = _number(args[at + 1], db_index)
    return {(db_index, args[2]): 1}


def moved(args: Args, db_index: int, awaited: Collection[Key]) -> Filled:
    """Return the destination of MOVE key index."""
    return {(_number(args[2], db_index), args[1]): 1}


def swapped(args: Args, db_index: int, awaited: Collection[Key]) -> Filled:
    """Return those of the `awaited` keys that are in one of the two databases of a SWAPDB.

    The swap may put elements at any of these keys, so the leader logs the pops of the blocked clients
    directly after the SWAPDB. If more than `SWAPPED_MAX` keys are awaited in total, the result is empty. The
    blocked clients are then served later, after the SWAPDB has been applied.
    """
    if len(awaited) > SWAPPED_MAX:
        return {}
    both = {_number(word, db_index) for word in args[1:]}
    return {key: ANY_NUMBER for key in awaited if key[0] in both}


def _number(word: bytes, default: int) -> int:
    """Return the number of a database, or the default for an argument that the command will reject."""
    if word.isdigit() and len(word) <= DIGITS_MAX:
        return int(word)
    return default
