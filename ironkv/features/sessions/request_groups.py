"""Runs that the leader records, as states of the clients that have sent them."""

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
"""Refusal of the rest of a run. Proxies of version 0.3 repeat a request only after a text that begins so."""


class DividedGroup(Gate):
    """Gate of a client whose run has more requests than one may record.

    All requests behind the recorded ones are refused, because they would happen without a receipt. The sender
    then sends them as a new run: a proxy on a new connection, and a follower after this gate is removed.
    """

    survives_reset = remembers = True

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        return command if client.is_recorded else DIVIDED


class RecordedGroup(State):
    """Newest recorded run of a client."""

    __slots__ = ("_client", "_interrupt", "_runs", "recorder", "ticket")

    survives_reset = True

    def __init__(
        self,
        runs: RecordedGroups,
        client: Client,
        ticket: Ticket,
        recorder: Recorder,
        interrupt: Callable[[], None],
    ) -> None:
        self._runs = runs
        self._client = client
        self.ticket = ticket
        self.recorder = recorder
        self._interrupt = interrupt

    @property
    def is_over(self) -> bool:
        return self._client.recorder is not self.recorder or self._client.lost

    def is_of(self, user: bytes) -> bool:
        return user in names_in(self.recorder.user)

    def interrupt(self) -> None:
        """End the client without a further reply, unless the run is over."""
        if not self.is_over:
            self._interrupt()

    def on_leave(self, client: Client) -> None:
        self._runs.remove(self)


class RecordedGroups:
    """Recorded runs by place. A client has at most one, so closed connections hold no replies here."""

    def __init__(self) -> None:
        self._by_place: dict[Place, dict[RecordedGroup, Client]] = {}

    def __iter__(self) -> Iterator[RecordedGroup]:
        return iter([run for runs in self._by_place.values() for run in runs])

    def at(self, ticket: Ticket, user: bytes) -> list[RecordedGroup]:
        """Return the runs of a user in the slot of a ticket. No user may end the run of another one."""
        return [run for run in self._by_place.get(ticket[:2], ()) if run.is_of(user)]

    def add(self, client: Client, ticket: Ticket, recorder: Recorder, interrupt: Callable[[], None]) -> None:
        """Let a client's next replies go to a recorder."""
        client.leave(RecordedGroup)
        self._drop_finished(ticket[:2])
        run = client.enter(RecordedGroup(self, client, ticket, recorder, interrupt))
        self._by_place.setdefault(ticket[:2], {})[run] = client
        client.record(recorder)

    def remove(self, run: RecordedGroup) -> None:
        runs = self._by_place[run.ticket[:2]]
        del runs[run]
        if not runs:
            del self._by_place[run.ticket[:2]]

    def drop_finished(self) -> None:
        for place in [*self._by_place]:
            self._drop_finished(place)

    def _drop_finished(self, place: Place) -> None:
        for run, client in [*self._by_place.get(place, {}).items()]:
            if run.is_over:
                client.leave(RecordedGroup)
