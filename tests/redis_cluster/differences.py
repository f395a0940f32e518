"""Intended differences from Redis Cluster. Each is named by its first words in the shards' README."""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from ironkv.errors import CommandError
from ironkv.features.forwarding.follower import FOR_REPLICAS
from ironkv.state.commands.table import Args
from tests.redis_cluster.cases import CALL, Case
from tests.state.commands import compare
from tests.state.commands.wire import ErrorReply


class Replies(NamedTuple):
    """The first replies of a case that differ, and the request that they answer."""

    case: Case
    request: Args
    ours: Any
    theirs: Any

    @property
    def inner(self) -> tuple[Any, Any]:
        """Both replies to the case's own request, which is the last one of a transaction."""
        ours, theirs = (
            reply[-1] if self.request == [b"EXEC"] and type(reply) is list and reply else reply
            for reply in (self.ours, self.theirs)
        )
        return ours, theirs

    @property
    def our_error(self) -> str:
        return _error(self.inner[0])

    @property
    def their_error(self) -> str:
        return _error(self.inner[1])


def _error(reply: Any) -> str:
    return reply if isinstance(reply, ErrorReply) else ""


def _also_without_shards(replies: Replies) -> bool:
    return any(each.applies(replies.case.args, *replies.inner) for each in compare.DIFFERENCES)


def _redirects_a_writing_script(replies: Replies) -> bool:
    if not (replies.case.target.is_replica and replies.their_error.startswith("READONLY ")):
        return False
    own_primary = f" primary{replies.case.target.shard}"
    error = _error(replies.ours)
    is_redirect = error.startswith("READONLY ") or (
        error.startswith("MOVED ") and error.endswith(own_primary)
    )
    return is_redirect and replies.case.form == "script"


def _reports_another_error_of_a_script(replies: Replies) -> bool:
    cannot_run = replies.our_error.startswith(("ERR Can not run script", "ERR Can not execute a script"))
    is_queued_read = replies.ours == b"QUEUED" and replies.request[0] in (b"EVAL_RO", b"FCALL_RO")
    declares_writes = replies.request[1:2] not in ([CALL], [b"call1"]) and b"no-writes" not in b"".join(
        replies.request
    )
    return (cannot_run or (is_queued_read and declares_writes)) and replies.their_error.startswith(
        ("READONLY ", "MOVED ")
    )


def _refuses_a_shared_change_in_a_transaction(replies: Replies) -> bool:
    if replies.case.row.name == "CONFIG|SET":
        return replies.our_error.endswith("cannot be set in a transaction")
    is_refused = replies.our_error == "ERR Command not allowed inside a transaction in cluster mode"
    return is_refused and replies.case.row.for_all_shards


def _shares_functions(replies: Replies) -> bool:
    if replies.case.row.name == "FUNCTION|DELETE" and replies.their_error == "ERR Library not found":
        return replies.ours == b"OK"
    return replies.case.row.for_all_shards and replies.their_error.startswith("READONLY ")


def _refuses_to_change_the_script_cache(replies: Replies) -> bool:
    is_queued_at_replica = replies.case.target.is_replica and replies.theirs == b"QUEUED"
    return (
        is_queued_at_replica
        and FOR_REPLICAS in replies.case.row.own_traits
        and replies.our_error.startswith("READONLY ")
    )


def _keeps_scripts_from_changing_the_node(replies: Replies) -> bool:
    is_refused = replies.our_error == "ERR This Redis command is not allowed from script"
    return is_refused and replies.case.row.name in CHANGE_THE_NODE


def _refuses_another_database_differently(replies: Replies) -> bool:
    errors = replies.our_error, replies.their_error
    return all(
        error.endswith(("DB index is out of range", "is not allowed in cluster mode")) for error in errors
    )


def _accepts_a_constant_pattern(replies: Replies) -> bool:
    return replies.their_error.startswith("ERR GET option of SORT") and replies.case.args[-1] == b"nosort"


def _has_an_option_of_valkey(replies: Replies) -> bool:
    options = {b"NX", b"XX"}.intersection(replies.case.args)
    return replies.case.row.name == "HSETEX" and bool(options) and bool(replies.their_error)


def _finds_no_keys_in_a_malformed_request(replies: Replies) -> bool:
    try:
        replies.case.row.key_args(replies.case.args)
    except CommandError:
        return any(word in replies.their_error for word in ("MOVED ", "same slot", "non local key"))
    return False


CHANGE_THE_NODE: Final = frozenset({"SLOWLOG|RESET", "MEMORY|PURGE", "MEMORY|MALLOC-STATS"})

FOLLOWERS_READ: Final = "A follower serves reads without READONLY"
DIFFERENCES: Final[dict[str, Callable[[Replies], bool]]] = {
    "A script that tries to write on a follower": _redirects_a_writing_script,
    "A script whose flags forbid the call": _reports_another_error_of_a_script,
    "Users, functions and encoding limits cannot be changed": _refuses_a_shared_change_in_a_transaction,
    "Functions are the same on all nodes": _shares_functions,
    "SCRIPT LOAD and SCRIPT FLUSH inside a transaction": _refuses_to_change_the_script_cache,
    "Scripts may not call": _keeps_scripts_from_changing_the_node,
    "SELECT, COPY and SWAPDB refuse other databases": _refuses_another_database_differently,
    "SORT accepts a GET pattern": _accepts_a_constant_pattern,
    "A malformed request": _finds_no_keys_in_a_malformed_request,
    "Valkey's options": _has_an_option_of_valkey,
    "The differences of a single server": _also_without_shards,
}


def explanation(replies: Replies) -> str | None:
    """Return the intended difference that explains two replies, or None."""
    return next((name for name, applies in DIFFERENCES.items() if applies(replies)), None)
