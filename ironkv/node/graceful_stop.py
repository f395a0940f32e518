"""Graceful stop: shuts a node down without failing the requests of its clients.

The node first transfers leadership. It then closes each client's connection at a moment when the client has
received the replies to all its requests.

Some requests may not be in the log yet, such as a running script and the requests pipelined behind it. If
only the script were aborted, the later requests would run without its changes. So all unlogged requests are
rejected together. Normally that happens when the node steps down, and they can then be retried at the next
leader. If any are left at the end of the shutdown, the node first disconnects their clients, and then
discards the requests.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ironkv.server.connection import Connection
from ironkv.system.hangup import is_delivering

if TYPE_CHECKING:
    from ironkv.node.features import Features
    from ironkv.replication.group import Group
    from ironkv.server.server import Server

log = logging.getLogger(__name__)

DRAIN_S: Final = 2.0
"""Maximum seconds that a stop waits for each kind of work in progress."""
FINISH_S: Final = 5.0
"""Maximum seconds in which the last pipelines of clients arrive and run."""
FAREWELL_S: Final = 0.5
"""Maximum seconds for clients to read their last replies and to close their side of the connection."""
REDIRECT_S: Final = 0.1
"""Seconds in which a node redirects its clients before it closes their connections."""
SUBSCRIBERS_S: Final = 15.0
"""Maximum seconds that a leader keeps serving because subscribers of proxies are still moving to it."""
RESIGN_EVERY_S: Final = 0.01
"""Seconds between two checks whether a stopping node leads."""


async def await_subscribers(server: Server, features: Features) -> None:
    """Let the subscribers of proxies finish their move from the previous leader. The ports must be open.

    In a quick rolling restart, the last of thousands would otherwise miss this leader altogether. The next
    one may have restarted since they lost their links, and could not tell what they have missed.
    """
    await wait_until(server.group, lambda: not features.subscription_links.is_resuming, SUBSCRIBERS_S)


async def hand_over(server: Server, features: Features) -> None:
    """Transfer leadership, answer the clients and close them. The client ports must already be closed."""
    group = server.group
    features.recent.note_stop()
    features.subscription_links.push_progress_to_all()
    features.automatic_transfer.leave()
    resignation = _Resignation(group)
    if resignation.is_pending:
        await wait_until(group, lambda: not (resignation.is_pending or features.pause.is_transferring))
        # A client that was just answered may send again. It needs the new leader's address.
        await asyncio.sleep(REDIRECT_S)
    if features.announcements.send_away():
        await asyncio.sleep(REDIRECT_S)
    await _close_clients(server, features)
    await wait_until(group, lambda: not resignation.is_pending)
    _cancel_rest(server)
    await wait_until(group, lambda: group.proposals.idle and not features.pending_returns)
    features.forwarded.leave()  # not earlier: if all nodes stop at once, one of them must serve the others
    await wait_until(group, lambda: group.proposals.idle and features.forwarded.idle)


class _Resignation:
    """Transfers leadership whenever this stopping node is the leader, from the creation of the object on.

    The client ports are already closed, so proxies could not reach this node as a leader. One transfer is not
    always enough, because a transfer may fail, and a stopping follower may win an election. The leadership is
    offered to each follower only once. Without that limit, nodes that stop together would pass the leadership
    back and forth, and none of them would serve the last requests.
    """

    def __init__(self, group: Group) -> None:
        self._group = group
        self._asked: set[str] = set()
        self._check()

    @property
    def is_pending(self) -> bool:
        """Whether this node leads, and may still find a successor."""
        return self._group.leading and (self._group.driver.transferring or bool(self._successors()))

    def _successors(self) -> list[str]:
        core = self._group.driver.core
        successors = core.successors(self._group.scheduler.monotonic_ms())
        return [peer for peer in successors if peer not in self._asked]

    def _check(self) -> None:
        self._group.scheduler.call_later(RESIGN_EVERY_S, self._check)
        driver = self._group.driver
        if not driver.transferring and (successors := self._successors()):
            is_first = not self._asked
            self._asked.add(successors[0])
            driver.transfer(successors[0], drains=is_first)


async def _close_clients(server: Server, features: Features) -> None:
    """Close the connections of applications by the rule of `request_rules.planned_close`."""
    group = server.group
    connections = [each for each in server.clients.by_id.values() if isinstance(each, Connection)]
    # A proxy resumes its requests itself, and could mistake the early close of one link for a CLIENT KILL.
    links = [each for each in connections if each.is_proxied]
    applications = [each for each in connections if not each.is_proxied]
    for application in applications:
        application.wind_down()
    ends_ms = group.scheduler.monotonic_ms() + 1000 * FINISH_S

    async def finish(is_done: Callable[[], bool]) -> None:
        left_s = (ends_ms - group.scheduler.monotonic_ms()) / 1000
        await wait_until(group, lambda: is_done() or features.shutdown.abandons_script, left_s)

    await finish(lambda: all(each.has_sent_all for each in applications))
    if late := [each for each in applications if not each.has_sent_all]:
        log.warning("closing %d clients with unfinished requests, such as %s", len(late), late[0].address)
    for application in late:
        application.close_after_replies()
    await wait_until(group, lambda: not any(each.is_listed for each in applications), FAREWELL_S)
    for link in links:  # only now, or one slow application would stall the proxies
        link.pause_reading("stopping")
    await finish(lambda: not any(link.busy and not (link.blocked or link.lost) for link in links))
    # The next leader may not have these replies (`request_rules.begun_replies`).
    await finish(lambda: not any(map(_is_sending_replies, [*links, *features.forwarded])))


def _is_sending_replies(connection: Connection) -> bool:
    """Return whether replies are still on their way to a proxy or a follower."""
    if connection.lost or connection.listens:
        return False
    return bool(connection.out) or (connection.is_listed and is_delivering(connection.transport))


def _cancel_rest(server: Server) -> None:
    """Disconnect the remaining clients, and discard the requests that are not in the log yet.

    A script that is still running is discarded, too.
    """
    group = server.group
    for client in [*server.clients.by_id.values()]:
        client.close_instead()
        client.forget()
    group.proposals.refuse(group.redirects.write_lost())
    group.request_unpin(group.redirects.write_lost())


async def wait_until(group: Group, reached: Callable[[], bool], limit_s: float = DRAIN_S) -> None:
    """Wait until `reached` returns True, but at most `limit_s` seconds. A timeout raises no error."""
    worked = asyncio.Event()
    group.events.flush.subscribe(worked.set)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(limit_s):
            while not reached():
                worked.clear()
                await worked.wait()
    group.events.flush.unsubscribe(worked.set)
