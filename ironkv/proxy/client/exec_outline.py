"""Reduces a large reply to EXEC to what the proxy must know of it, while the reply streams to the client."""

from ironkv.proxy.cluster.link import NodeLink
from ironkv.proxy.replies import OK
from ironkv.proxy.requests import command_of
from ironkv.resp.exec_items import NO_ITEM, ExecItems
from ironkv.state.commands.table import Args


class ExecOutline:
    """The reply to a transaction with a command such as SELECT, with OK in place of all other items."""

    __slots__ = ("_changes_connection", "_items", "_position", "_wires", "link")

    def __init__(self, link: NodeLink | None, queued: list[Args]) -> None:
        self.link = link
        """Link on which the reply arrives. After a failover, it begins again on another one."""
        commands = map(command_of, queued)
        self._changes_connection = [each is not None and each.changes_connection for each in commands]
        self._items = ExecItems()
        self._position = 0
        self._wires: list[bytes] = []

    def add(self, data: bytes) -> None:
        """Take the next bytes of the reply."""
        for position, wire in self._items.split(data):
            is_header = not self._wires
            if is_header or any(self._changes_connection[self._position : self._position + 1]):
                self._wires.append(wire)
            elif position != NO_ITEM:
                self._wires.append(OK)
            if position != NO_ITEM:
                self._position += 1

    @property
    def wire(self) -> bytes:
        return b"".join(self._wires)
