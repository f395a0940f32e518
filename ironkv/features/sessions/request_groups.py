"""Request groups whose replies the leader is recording. Each is a state of the client that has sent it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from ironkv.errors import NotAvailable
from ironkv.server.client import Client
from ironkv.server.states import Gate, State, Verdict
from ironkv.state.commands.table import Args, Command
from ironkv.state.machine.receipts import Recorder
from ironkv.state.tables.sessions import Place, Ticket, names_in

DIVIDED: Final = NotAvailable("TRYAGAIN too many writes in one run")
"""Refusal of the rest of a request group."""


class DividedGroup(Gate):
    """Gate of a client whose request group has more requests than the leader may record (`GROUP_MAX`).

    For example, of 20,000 INCRs in one request group, the first 16,384 run, and the gate refuses the rest.
    The rest would otherwise happen without a receipt, and happen again after a change of leader.

    The sender then sends the refused requests as a new request group. A proxy does so on a new connection. A
    follower uses the same remote connection, whose next RUN removes this gate.
    """

    survives_reset = True
    remembers = True

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        return command if client.next_reply_is_kept else DIVIDED


class RecordedGroup(State):
    """Newest request group of a client. The state outlasts the last reply until `RecordedGroups` drops it."""

    __slots__ = ("_client", "_groups", "_interrupt", "recorder", "ticket")

    survives_reset = True

    def __init__(
        self,
        groups: RecordedGroups,
        client: Client,
        ticket: Ticket,
        recorder: Recorder,
        interrupt: Callable[[], None],
    ) -> None:
        self._groups = groups
        self._client = client
        self.ticket = ticket
        self.recorder = recorder
        self._interrupt = interrupt

    @property
    def is_over(self) -> bool:
        """Whether the client has got all recorded replies, or can get no more."""
        return self._client.recorder is not self.recorder or self._client.lost

    def belongs_to(self, user: bytes) -> bool:
        return user in names_in(self.recorder.user)

    def interrupt(self) -> None:
        """Close the client, so that no further request runs. Do nothing if the request group is over."""
        if not self.is_over:
            self._interrupt()

    def on_leave(self, client: Client) -> None:
        self.recorder.release()
        self._groups.remove(self)


class RecordedGroups:
    """Recorded request groups by session and lane. A group is removed when its client disconnects."""

    def __init__(self) -> None:
        self._by_place: dict[Place, dict[RecordedGroup, Client]] = {}

    def __iter__(self) -> Iterator[RecordedGroup]:
        """Iterate over a copy, because interrupting a request group removes it."""
        return iter([recorded for in_lane in self._by_place.values() for recorded in in_lane])

    def in_lane(self, ticket: Ticket, user: bytes) -> list[RecordedGroup]:
        """Return the request groups of a user in the lane of a ticket.

        Groups of other users are left out. Otherwise any user who knows the session could interrupt them.
        """
        in_lane = self._by_place.get(ticket[:2], ())
        return [recorded for recorded in in_lane if recorded.belongs_to(user)]

    def add(self, client: Client, ticket: Ticket, recorder: Recorder, interrupt: Callable[[], None]) -> None:
        """Begin to record the next replies of a client."""
        place = ticket[:2]
        client.leave(RecordedGroup)
        self._drop_finished(place)
        recorded = client.enter(RecordedGroup(self, client, ticket, recorder, interrupt))
        self._by_place.setdefault(place, {})[recorded] = client
        client.record(recorder)

    def remove(self, recorded: RecordedGroup) -> None:
        place = recorded.ticket[:2]
        in_lane = self._by_place[place]
        del in_lane[recorded]
        if not in_lane:
            del self._by_place[place]

    def drop_finished(self) -> None:
        """Drop finished request groups, and with them the replies that their recorders still hold."""
        for place in [*self._by_place]:
            self._drop_finished(place)

    def _drop_finished(self, place: Place) -> None:
        for recorded, client in [*self._by_place.get(place, {}).items()]:
            if recorded.is_over:
                client.leave(RecordedGroup)
