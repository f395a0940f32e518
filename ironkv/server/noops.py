"""No-ops: writes that would change nothing, such as RPOP on an empty list, or SET NX on a lock that is held.

The leader answers a no-op from memory without a log entry, just as Redis does not log it. It computes the
reply when the request arrives, from a state with all committed entries. It sends the reply once it knows that
it was still the leader at that moment: immediately with a lease, and otherwise after a ReadIndex round. So
the reply is linearizable for the same reason as that of a read, and a real write never waits for a round.

After a failover, a proxy or follower resends an unanswered request unless the log shows that the request has
run (`state.machine.receipts`). A no-op may have left no trace in the log, and so may run a second time. That
is safe, because the first run has changed nothing, and the client has never seen its reply. For the client,
the request has run only once, at the time of the retry.
"""

from collections.abc import Callable
from functools import partial

from ironkv.errors import CommandError
from ironkv.replication.group import Group
from ironkv.resp import replies
from ironkv.resp.replies import Reply
from ironkv.server.client import Client
from ironkv.server.extension_point import ExtensionPoint
from ironkv.server.reads import Reads
from ironkv.state.commands.scripting.redis_call import REPEATED_BY_UNDO
from ironkv.state.commands.table import Args, Command, NoopCheck, heads_group
from ironkv.state.keyspace.keyspace import ExpiryNotLogged
from ironkv.system import clock


class Noops:
    """Answers the no-ops of all clients. Only a leader may call its methods."""

    def __init__(self, group: Group, reads: Reads) -> None:
        self._group = group
        self._reads = reads
        self.on_failed_round = ExtensionPoint[Callable[[Client, int], object]](
            "Noops.on_failed_round", lambda client, term: None
        )
        """Told that a client's request will run again, because this node could not confirm its term."""

    def may_skip_log(self, client: Client) -> bool:
        """Return whether the applied state can tell if the client's next write is a no-op."""
        if client.pending:  # after LPUSH q a in the same pipeline, RPOP q must find the element
            return False
        if self._group.keyspace.upstream is not None:  # during a migration, every write gets READONLY
            return False
        return self._group.has_applied_all()

    def is_confirmed(self, client: Client) -> bool:
        """Return whether this node is known to have led since the client's request arrived."""
        return client.is_confirmed or clock.boot_s() * 1000.0 < self._group.driver.readable_until

    def answer(
        self, client: Client, command: Command, requests: list[Args], header: Args | None = None
    ) -> int:
        """Answer the no-ops at the start of a list of admitted writes, and return how many there were.

        The client may be suspended until the replies can be sent. `header` is a proxy's header in front of
        the requests, which has not run. It gets the reply OK along with the no-ops.
        """
        check = command.noop_check
        if check is None or not self.may_skip_log(client):
            return 0
        began = clock.stopwatch_ns()
        answers = self._check(check, client, command, requests)
        count = len(answers)
        if not count:
            return 0
        took_ns = clock.stopwatch_ns() - began
        if header is not None:
            requests = [header, *requests]
            answers = [replies.OK, *answers]
        if self.is_confirmed(client):
            _send(client, answers)
        elif len(answers) == len(requests):
            self.wait_for_round(client, requests, answers)
        else:  # the pipeline needs a commit anyway, and a round would only delay that
            return 0
        command.usage.took(took_ns, count)
        return count

    def _check(self, check: NoopCheck, client: Client, command: Command, requests: list[Args]) -> list[Reply]:
        """Return the replies to the no-ops at the start of `requests`."""
        if self._group.persistence.undo_point.flush is not None and REPEATED_BY_UNDO in command.own_traits:
            return []
        keyspace = self._group.keyspace
        counters = keyspace.counters
        hits = counters.hits
        misses = counters.misses
        try:
            return check(keyspace.database(client.db_index), requests)
        except CommandError, ExpiryNotLogged:  # log the write, so that applying it gives the answer
            return []
        except Exception as error:  # the check is only an optimization, so the write can go on
            self._group.scheduler.report(check, error)
            return []
        finally:
            # The counters of hits and misses are for reads only.
            counters.hits = hits
            counters.misses = misses

    def wait_for_round(self, client: Client, requests: list[Args], answers: list[Reply]) -> None:
        """Suspend a client for a ReadIndex round, and then send `answers`, the replies to its `requests`.

        The requests must not be in the client's queue. They run again if the round does not confirm that
        this node has led in the present term.
        """
        group = self._group
        term = group.driver.core.hard.term
        since_s = group.leader_watch.now_s
        reader = partial(self._end_round, client, requests, answers, client.queued, term, since_s)
        self._reads.suspend_for_round(client, reader)

    def _end_round(
        self,
        client: Client,
        requests: list[Args],
        answers: list[Reply],
        behind: int,
        term: int,
        since_s: float,
        is_current: bool,
    ) -> None:
        """Continue after the round. It also covers the `behind` requests that were in the client's queue."""
        if client.lost:
            return
        group = self._group
        has_led = group.leading and group.driver.core.hard.term == term
        if not (has_led and is_current):
            self.on_failed_round.current(client, term)
        if not has_led:
            # If the round has succeeded, it has asked the next leader, and says nothing about `answers`.
            _put_back(client, requests)
            client.resume()
        elif not is_current:
            _put_back(client, requests)
            self._reads.end_round(client, len(requests) + behind, since_s, is_current)
        else:
            client.waits_for = None
            client.last_active = group.cron.now_s
            client.schedule_flush()
            try:
                _send(client, answers)
            except Exception as error:  # the caller drives Raft, and would treat the exception as fatal
                group.scheduler.report(_send, error)
                client.abandon()
            if behind:
                self._reads.end_round(client, behind, since_s, True)


def _put_back(client: Client, requests: list[Args]) -> None:
    if heads_group(requests[0]):  # a header that runs takes itself out of this count
        client.clients.statistics.commands_processed += 1
    client.put_back(*requests)


def _send(client: Client, answers: list[Reply]) -> None:
    count = len(answers)
    # A session's recorder, the audit log and CLIENT REPLY must see the replies one by one.
    if count > 1 and not client.is_intercepted and answers.count(answers[0]) == count:
        client.answer_encoded(replies.encode(answers[0], client.proto) * count)
    else:
        for reply in answers:
            client.answer(reply)
