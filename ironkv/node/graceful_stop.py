"""Graceful stop: a stopping node transfers leadership, and replies to what is in flight."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ironkv.errors import NotAvailable
from ironkv.raft.messages import Role

if TYPE_CHECKING:
    from ironkv.node.features import Features
    from ironkv.replication.group import Group

log = logging.getLogger(__name__)

DRAIN_S: Final = 2.0
"""Maximum seconds that a stop waits for each kind of work in progress."""
REDIRECT_S: Final = 0.1
"""Seconds in which a node redirects its clients before it closes their connections."""


async def hand_over(group: Group, features: Features) -> None:
    """Transfer leadership and answer the requests in flight. The client ports must already be closed."""
    features.recent.note_stop()
    features.priority.leave()
    group.end_hold(group.redirects.write_lost())
    driver = group.driver
    forwarded = features.forwarded
    pause = features.pause
    forwarded.leave()
    await wait_until(group, lambda: forwarded.settled)
    await wait_until(group, lambda: not driver.transferring)  # an operator's transfer, which may fail
    if driver.core.role is Role.LEADER and group.links.peers:
        try:
            driver.transfer()
        except NotAvailable as error:
            log.info("%s", str(error).removeprefix("ERR "))
        else:
            await wait_until(group, lambda: not driver.leading)
            await wait_until(group, lambda: driver.core.leader is not None)
            # A client that was just answered may send again. It needs the new leader's address.
            await asyncio.sleep(REDIRECT_S)
    if features.announcements.send_away():
        await asyncio.sleep(REDIRECT_S)
    # Clients with paused writes get the new leader's address. Without a reply, the outcome would be unknown.
    await wait_until(group, lambda: not pause.is_transferring and group.proposals.idle and forwarded.idle)


async def wait_until(group: Group, reached: Callable[[], bool]) -> None:
    """Wait until `reached` returns True, at most `DRAIN_S`."""
    worked = asyncio.Event()
    group.events.flush.subscribe(worked.set)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(DRAIN_S):
            while not reached():
                worked.clear()
                await worked.wait()
    group.events.flush.unsubscribe(worked.set)
