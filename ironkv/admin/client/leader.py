"""Connection to whichever node leads a cluster, for commands that are safe to repeat."""

from __future__ import annotations

import time
from collections.abc import Iterable
from dataclasses import replace
from typing import Any, Final, Self

from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.connection import Argument, Client, ErrorReply, Reply, mapped, maps
from ironkv.admin.client.repeated import RepeatedCommands, is_final

PATIENCE_S: Final = 60.0
"""Default seconds for which a command waits for a leader."""
ANSWER_S: Final = 10.0
"""Seconds after which a silent node is given up."""
PAUSE_S: Final = 0.05
NOT_NOW: Final = ("NOTLEADER", "MOVED", "READONLY", "CLUSTERDOWN", "TRYAGAIN", "LOADING", "UNKNOWN", "BUSY")
"""Codes of the errors after which a command is sent again."""


class NoLeader(Unreachable):
    """A cluster that had no leader, or none that took the command, for the whole time of waiting."""


class Leader:
    """The leader of one cluster, through all changes. It learns the members from each node that it asks.

    Without `members` (id, host, port), the node of `access` must answer the first request. So a wrong address
    or password fails at once. With a `name`, nodes of a cluster with another name are passed over.
    """

    def __init__(
        self,
        access: Access,
        members: Iterable[tuple[str, str, int]] = (),
        name: str = "",
        patience_s: float = PATIENCE_S,
    ) -> None:
        self.access = access
        """Node that was asked last. After a call, it is the leader."""
        self.name = name
        """The `cluster.name`, which is known after the first call."""
        self.members = [replace(access, name=node, host=host, port=port) for node, host, port in members]
        self.patience_s = patience_s
        self._client: Client | None = None
        self._term = 0
        """Term of the node that was asked last."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None

    def call(self, *command: Argument) -> Reply:
        """Run a command on the leader. It may run more than once. Raises Unreachable, ErrorReply."""
        deadline = time.monotonic() + self.patience_s
        reason = "no node leads it"
        repeated = RepeatedCommands()
        while True:
            try:
                if (client := self._leading()) is not None:
                    with repeated.attempt(self._term):
                        return client.call(*command)
            except ErrorReply as error:
                if error.code not in NOT_NOW or is_final(error):
                    raise
                reason = str(error)
                self.close()  # a node may load its state for minutes, while another one leads
            except OSError as error:
                if not self.members:
                    raise
                reason = str(error)
                self.close()
            if time.monotonic() > deadline:
                what = self.name or f"the cluster at {self.access.host}:{self.access.port}"
                raise NoLeader(f"{what} was not available for {self.patience_s:g} s: {reason}")
            time.sleep(PAUSE_S)

    def _leading(self) -> Client | None:
        """Return a connection to the leader, with a step or two of the search; None if it goes on."""
        for _ in range(2):
            if self._client is None:
                if self.members:
                    self.access = self.members[0]
                    self.members = [*self.members[1:], self.access]
                self._client = self.access.connect(timeout=ANSWER_S)
            status = mapped(self._client.call("RAFT", "STATUS"))
            self.name = self.name or status["cluster"]
            if status["cluster"] != self.name:
                raise Unreachable(f"{self.access.host}:{self.access.port} belongs to {status['cluster']}")
            self._learn(status)
            self._term = status["term"]
            if status["role"] == "leader":
                return self._client
            self.close()
        return None

    def _learn(self, status: dict[str, Any]) -> None:
        """Add the members that a node names, and put the leader that it names first."""
        named = [
            replace(self.access, name=each["id"], host=each["host"], port=each["port"])
            for each in maps(status["members"])
        ]
        self.members += [each for each in named if each not in self.members]
        if status["role"] != "leader":
            self.members.sort(key=lambda each: each not in named or each.name != status["leader"])
