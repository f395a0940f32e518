"""The classification of errors: what a tool may conclude about a command that has failed.

    nothing done   The command was not executed, and the cause may pass. Any command may be sent again.
    unknown        The command may have been executed. It may be sent again only if that is safe.
    final          Another attempt would fail in the same way, or must not be made.

This module holds the only list of such errors outside the proxy, and `tests/admin/client/test_outcomes.py`
fails if another one appears. With a list for each tool, one tool would wait where another one gives up.
"""

from __future__ import annotations

import re
from enum import Enum
from typing import Final

from ironkv.admin.client.access import Unreachable
from ironkv.admin.client.connection import ErrorReply, InvalidReply
from ironkv.request_rules.retry_limit import NOT_REPEATED

GIVEN_UP: Final = (
    "UNKNOWN two leaders were lost while this command was running, perhaps because of it: "
    "it is not sent to a third. See the logs of the nodes"
)
"""Error with which a tool gives up. A tool has no session, so it cannot know what the attempts have done."""

_REDIRECTS: Final = ("NOTLEADER ", "MOVED ", "READONLY You can't write against a read only replica")
"""Beginnings of the errors by which a node leaves a command to another node.

READONLY is spelled out, because a cluster that follows a Redis server has the same code. There no node
accepts writes until an operator finishes the migration.
"""
_NOT_NOW: Final = frozenset({"CLUSTERDOWN", "TRYAGAIN", "LOADING", "BUSY"})
"""Codes of the errors whose cause passes by itself: an election, a move of slots, a start, a long script."""
_REJECTED_LOGIN: Final = re.compile(r"\b(NOAUTH|WRONGPASS|NOPERM)\b")


class Outcome(Enum):
    """What an error says about its command. The module's docstring describes the three cases."""

    NOTHING_DONE = "nothing done"
    UNKNOWN = "unknown"
    FINAL = "final"


def outcome_of(error: BaseException) -> Outcome:
    """Classify the error of one attempt: an error reply, or an exception of a connection."""
    if isinstance(error, ErrorReply):
        if has_cost_two_leaders(error):
            return Outcome.FINAL
        if is_redirect(error) or error.code in _NOT_NOW:
            return Outcome.NOTHING_DONE
        if error.code == "UNKNOWN":
            return Outcome.UNKNOWN
        return Outcome.FINAL
    if isinstance(error, Unreachable):  # the command was not sent
        if error.login_reply is not None:
            return outcome_of(error.login_reply)
        return Outcome.NOTHING_DONE
    if isinstance(error, OSError | InvalidReply):
        return Outcome.UNKNOWN
    return Outcome.FINAL


def is_redirect(error: ErrorReply) -> bool:
    """Return whether a node has refused a command because the leader, or another shard, must run it."""
    return str(error).startswith(_REDIRECTS)


def has_cost_two_leaders(error: ErrorReply) -> bool:
    """Return whether a node or a tool has given up a command by the rule of `request_rules.retry_limit`."""
    return str(error) in (GIVEN_UP, str(NOT_REPEATED))


def is_rejected_login(error: BaseException) -> bool:
    """Return whether the text of an error quotes a reply that rejects the password or the user's rights."""
    return _REJECTED_LOGIN.search(str(error)) is not None
