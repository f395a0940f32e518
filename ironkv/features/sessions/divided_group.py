"""Gate that divides a request group if the group has more requests than the leader may record."""

from __future__ import annotations

from typing import Final

from ironkv.errors import NotAvailable
from ironkv.server.client import Client
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.table import Args, Command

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
