"""A valid request for each row that the leader tries, with the writes that prepare its keys."""

from functools import cache
from itertools import chain
from typing import Final, NamedTuple

from ironkv.errors import CommandError
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.table import LONG_REQUEST, NEVER, WRITE, Args, Command, every, find
from tests.modules.feeds.trials import TRIALS, Trial
from tests.rows.data import Data
from tests.rows.requests import Requests

_STREAM: Final = "XADD @a 1-0 f x & XGROUP CREATE @a g 0 & XREADGROUP GROUP g c STREAMS @a >"
_INDEX: Final = "HSET @a f 1 & FT.CREATE i PREFIX 1 @a SCHEMA f TAG & FT.ALIASADD alias i"
_TEXTS: Final = {
    "SET @a 10": "SET @a 1 IFDNE 0123456789abcdef",
    "RPUSH @a 1 2": "LPOP @a 1000; RPOP @a 1000; LMPOP 1 @a LEFT COUNT 99; BLMPOP 1 1 @a LEFT COUNT 99",
    "SADD @a x y": "SPOP @a 99",
    "ZADD @a 1 x": "ZPOPMIN @a 99; ZPOPMAX @a 99; ZMPOP 1 @a MIN COUNT 99; BZMPOP 1 1 @a MIN COUNT 99",
    "PFADD @a x": "PFADD @a" + " y" * LONG_REQUEST,
    _STREAM: """
        XADD @a DELREF MAXLEN 1 * f y; XTRIM @a MAXLEN 0 DELREF; XDELEX @a DELREF IDS 1 1-0;
        XREADGROUP GROUP g d STREAMS @a >""",
    _INDEX: """
        FT.CREATE j SCHEMA f TEXT; FT.ALTER i SCHEMA ADD g TAG; FT.ALIASADD new i; FT.ALIASUPDATE alias i;
        FT.ALIASDEL alias""",
    "ACL SETUSER u on": "ACL SETUSER u off ~k* +get; ACL DELUSER u",
    "CHANGEFEED CREATE feed PREFIX x MAXLEN 9": "CHANGEFEED CREATE n PREFIX y MAXLEN 9; CHANGEFEED DROP feed",
}
"""Requests in addition to those of change feeds, which have only the writes of keys, in any form."""


class Tried(NamedTuple):
    """A request that needs a trial. Its keys are `ka` and `kb`."""

    preparation: list[Args]
    args: Args


def tried_rows() -> list[Command]:
    """Return the rows of which some requests are tried. Those that log only effects are not."""
    writes = (row for row in every() if row.route is WRITE and row.dry_run_from != NEVER)
    logged = (row for row in writes if not (row.runs_on_leader or row.leader_handler))
    return [row for row in logged if not (row.subcommands or row.name == "EXEC")]


@cache
def tried_requests() -> list[Tried]:
    """Return at least one request of each of `tried_rows`. A row without an entry gets a generated one."""
    further = [Trial(first, text.strip()) for first, texts in _TEXTS.items() for text in texts.split(";")]
    found = []
    for trial in chain(TRIALS, further):
        args, *others = trial.commands(b"k", "alone")
        if not others and find(args).needs_dry_run(args):
            found.append(Tried(trial.prepare(b"k"), args))
    covered = {find(each.args) for each in found}
    data = Data(10)
    for row in tried_rows():
        if row not in covered:
            requests = Requests(row, data, 0)
            candidates = chain(requests.ordinary(), requests.drawn(500))
            found.append(Tried([], next(args for args in candidates if _is_valid(args, data))))
    return found


def _is_valid(args: Args, data: Data) -> bool:
    try:
        find(args).verify([*args], data.keyspace)
    except CommandError:
        return False
    return find(args).needs_dry_run(args)
