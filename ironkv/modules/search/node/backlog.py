"""Backpressure for search: delays writes to indexed keys while the leader is behind with indexing.

Applying a write takes a few microseconds, but indexing it takes ten to a hundred times as long. Without
backpressure, a bulk load would leave minutes of indexing work behind, and every query would have to wait for
all of that work.
"""

from ironkv.features.transactions.queue import TransactionQueue
from ironkv.modules.search.state.indexer import Indexer
from ironkv.server.client import Client
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.table import WRITE, Args, Command


class IndexBacklog(Gate):
    """Gate that makes writes to indexed keys wait. It is installed only while indexing is behind."""

    def __init__(self, indexer: Indexer) -> None:
        self._indexer = indexer

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        queue = client.state(TransactionQueue) if command.name == "EXEC" else None
        if queue is None:
            return None if self._adds_work(command, args, client.db_index) else command
        if any(self._adds_work(queued, its_args, client.db_index) for queued, its_args in queue.commands):
            return None
        return command

    def _adds_work(self, command: Command, args: Args, database: int) -> bool:
        """Return whether a request writes an indexed key. A script is judged by the keys that it declares."""
        covered = self._indexer.covered
        return command.route is WRITE and any((database, key) in covered for key in keys_of(command, args))
