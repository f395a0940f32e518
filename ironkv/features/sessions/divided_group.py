"""Handles a request group that has more requests than the leader can store replies for.

A *request group* is a series of one client's requests that a proxy or a follower sends to the leader
together. The replicas store the replies, so that the sender can find out after a failover which requests have
run.
"""

from typing import Final

from ironkv.errors import NotAvailable
from ironkv.server.client import Client
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.table import Args, Command

DIVIDED: Final = NotAvailable("TRYAGAIN too many writes in one run")
"""Refusal of the rest of a request group."""


class DividedGroup(Gate):
    """Check on a client's requests that rejects all requests of a request group after the first `GROUP_MAX`.

    For example, of 20,000 INCRs in one request group, the first 16,384 run, and the rest get TRYAGAIN.
    Otherwise the rest would run without their replies being stored, and could run a second time after a
    failover.

    The sender then sends the rejected requests as a new request group. A proxy does so on a new connection. A
    follower keeps its connection, and the start of its next request group removes this check.
    """

    survives_reset = True
    remembers = True

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        return command if client.next_reply_is_kept else DIVIDED
