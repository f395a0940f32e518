"""Classifies errors by what they say about the failed command, so that a tool knows whether it may retry.

    nothing done   The command was not executed, and the cause is temporary. Any command may be sent again.
    unknown        The command may have been executed. It may be sent again only if running twice is harmless.
    final          Another attempt would fail in the same way, or must not be made.

All tools share this classification, so that they behave alike during a failover. Only the proxy has its own.
`tests/admin/client/test_outcomes.py` fails if other code begins to list such errors.
"""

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
"""Error that a tool reports when two leaders were lost while running the same command.

Unlike the proxy, a tool cannot ask the next leader whether the command took effect, hence UNKNOWN.
"""

_REDIRECTS: Final = ("NOTLEADER ", "MOVED ", "READONLY You can't write against a read only replica")
"""Prefixes of the errors with which a node tells the client to send the command to another node.

The READONLY error is matched with its text, because a cluster that is being migrated from Redis also replies
READONLY. In that case, no other node accepts writes either, so a retry would be useless.
"""
_NOT_NOW: Final = frozenset({"CLUSTERDOWN", "TRYAGAIN", "LOADING", "BUSY"})
"""Codes of temporary errors, caused by an election, a slot move, a restarting node or a long script."""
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
