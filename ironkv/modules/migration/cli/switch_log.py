"""Commits a migration's *switch* from Redis to IronKV in the cluster's log, and finds out its outcome.

Only the log decides whether the cluster has taken over. Each *attempt* to switch has a number, and takes
effect with IRONKV FOLLOW NO ONE COMMIT. If that command gets no reply, it may still be committed later. So
before the tool relies on the outcome, it logs a CANCEL. After that entry, no earlier attempt can commit, and
the reply says whether one already has.

Before the switch, the Redis server (the *source*) is *fenced*, which makes it reject writes (`source_fence`).

Each shard has its own log, so the functions take `attempts`, with one `Attempt` object for each shard. The
object holds the attempt's number, and says whether the shard had already switched before the attempt began.
"""

import contextlib
from collections.abc import Sequence
from typing import Final, NamedTuple

from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import ErrorReply, InvalidReply
from ironkv.cli import output
from ironkv.cli.failure import Refused
from ironkv.modules.migration.cli import source_fence, source_replicas
from ironkv.modules.migration.cli.source_fence import SourceFence
from ironkv.modules.migration.state.switch import Standing

ERRORS: Final = (OSError, ErrorReply, InvalidReply, Refused)
_END: Final = ("IRONKV", "FOLLOW", "NO", "ONE")


class Attempt(NamedTuple):
    """The only attempt that may commit at a shard, and the shard's standing when it began."""

    leader: ClusterClient
    number: int
    standing: Standing


def settle(leader: ClusterClient) -> Attempt:
    """Cancel all earlier attempts, and learn whether one has committed. Raises ErrorReply, OSError."""
    return _next_attempt(leader, "CANCEL")


def prepare(leader: ClusterClient) -> Attempt:
    """Do what `settle` does, and let the relaying proxies hold their requests for the switch."""
    return _next_attempt(leader, "PREPARE")


def check_no_switch(attempts: Sequence[Attempt]) -> None:
    """Raise Refused if the cluster has already completed a migration, so that a new one must not start.

    A new migration would overwrite the cluster's own writes. It is refused even if the cluster is empty: the
    cluster's clients may have drained a job queue, and copying from Redis again would bring the jobs back. It
    is also refused if the source has another address than before, because that may still be the same server.

    Nothing is raised after an interrupted switch that has left some shards still migrating.
    """
    standings = {attempt.standing for attempt in attempts}
    if Standing.SWITCHED in standings and Standing.MIGRATING not in standings:
        raise Refused(
            "the switch has happened already, so a new migration would overwrite the cluster's own writes. "
            "To discard these writes, run --release-source --force with the source of the earlier migration"
        )


def _next_attempt(leader: ClusterClient, step: str) -> Attempt:
    match leader.call(*_END, step):
        case [int(number), bytes(standing)]:
            return Attempt(leader, number, Standing(standing))
    raise InvalidReply(f"unexpected reply to {step}")


def commit(
    attempts: Sequence[Attempt], fences: Sequence[SourceFence], replicas: Sequence[Access], scanned: str = ""
) -> None:
    """Make all shards accept writes, after the source and its `replicas` have been fenced.

    `scanned` is the source's address if the keys were copied with `--mode scan`, and empty otherwise. If a
    COMMIT fails or is interrupted, the shards are asked whether they have switched:

    - If all have, the call continues as after a success.
    - If none has, the fences are removed, and Refused or the KeyboardInterrupt is raised.
    - If only some have, or if the outcome is unknown, the source stays fenced, and Refused is raised.

    Refused is also raised if the source may have accepted a write during the switch.
    """
    address = [scanned] if scanned else []
    try:
        for attempt in attempts:
            attempt.leader.call(*_END, "COMMIT", attempt.number, *address)
    except (*ERRORS, KeyboardInterrupt) as error:
        standings = _standings_after_failure(attempts)
        if standings == {Standing.MIGRATING}:
            try:
                source_fence.undo(fences)
            finally:
                if not any(fence.is_inherited for fence in fences):
                    source_replicas.unfence(replicas)
            if isinstance(error, KeyboardInterrupt):
                raise
            raise Refused(f"{error}. The switch has not happened: repeat --finish") from error
        if standings != {Standing.SWITCHED}:
            _reject_delayed(fences)
            state = "The switch may still happen"
            if len(attempts) > 1:
                state = "Some shards may accept writes already"
            raise Refused(
                f"{str(error) or 'interrupted'}. {state}, so the source stays read-only: repeat --finish"
            ) from error
    try:
        source_fence.confirm(fences)
    finally:
        _reject_delayed(fences)


def _standings_after_failure(attempts: Sequence[Attempt]) -> set[Standing]:
    """Settle the attempts, and return the standings of their shards; none if any shard does not tell."""
    with contextlib.suppress(OSError):  # the terminal may be gone
        output.line(
            "asking the cluster whether the switch has happened, that is, whether the cluster already "
            "accepts writes"
        )
    try:
        for attempt in attempts:
            attempt.leader.close()  # the reply to COMMIT may still arrive there
        return {settle(attempt.leader).standing for attempt in attempts}
    except (*ERRORS, KeyboardInterrupt):
        return set()


def _reject_delayed(fences: Sequence[SourceFence]) -> None:
    for fence in fences:
        with contextlib.suppress(*ERRORS):  # the pause expires by itself
            fence.reject_delayed()


def revoke(attempts: Sequence[Attempt], *, force: bool) -> None:
    """Delete the cluster's record of the switch, before the source is allowed to accept writes again.

    A proxy with `--relay-to` sends its clients' requests to the cluster only while that record exists. So
    deleting the record keeps the cluster and the source from both receiving writes. Raises Refused if the
    cluster already accepts writes, unless `force` is set.
    """
    standings = {attempt.standing for attempt in attempts}
    if not force and standings & {Standing.SWITCHED, Standing.IN_USE}:
        raise Refused(
            "the cluster already accepts writes, and may have some that the source does not have. To go back "
            "to the source and lose these writes, stop the cluster's clients, and add --force"
        )
    for attempt in attempts:
        attempt.leader.call(*_END, "RELEASE", attempt.number)
    if Standing.SWITCHED in standings:
        output.line("deleted the cluster's record that it has taken over from the source")
        output.line(
            "proxies: those with --relay-to now refuse all clients. Point the clients at the source again"
        )
